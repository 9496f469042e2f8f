#!/bin/sh
# exec script of hastmon for one program, on Linux. Most services need no script: an address, a file system, a unit
# of systemd and a program in the foreground stand in hastmon.conf as they are (`address`, `filesystem`, `unit`, `process`).
#
# hastmon calls it as root, with an event and the name of the resource: service.sh start web. The exit code counts, what it prints goes to the log.
# It finds HASTMON_TIMEOUT (in so many seconds the call is ended), HASTMON_REASON, HASTMON_ROLE and others in its environment: HOOKS in hastmon.conf(5).
#
# Copy it for each service, set what stands up to the line of dashes, and have it tried where the service does not run: hastmonctl test-exec web

PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin # hastmon may have been started without
program=/usr/local/bin/webd
run() { exec "$program" --foreground; }
background=no                   # yes: it goes to the background by itself, and writes its number into the pidfile
pidfile=/run/webd.pid
log=/var/log/webd.log
answers() { true; }             # a quick question that only a working service answers

# ------------------------------------------------------------------------------------------------------------------

# All that the program starts is in a control group, in whatever session it runs.
groups=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)
[ "$groups" ] || { groups=/run/cgroup2; mkdir -p $groups && mount -t cgroup2 none $groups; } || exit 2
procs=$groups/hastmon-${HASTMON_NODE:?is not set: call it by hastmonctl test-exec}-$2/cgroup.procs

left() { grep -s . "$procs"; }
runs() { grep -qsx "$(cat "$pidfile" 2>/dev/null)" "$procs" && answers; }
begin() {
    [ "$background" = yes ] && { run; return; }
    run &
    echo $! >"$pidfile" && sleep 0.1 || return
    grep -qx $! "$procs" || { echo "it has ended at once; if it goes to the background, set background=yes"; return 1; }
}

case $1 in
start) # changes nothing when it runs; 0 when it works
    runs && exit 0
    "$0" stop "$2" || exit 1 # what hangs, or a crash has left
    # Never with the output of this script: hastmon reads that, and may end before the service does.
    (mkdir -p "${procs%/*}" && echo 0 >"$procs" && begin) </dev/null >>"$log" 2>&1 || { echo "it does not start: see $log"; exit 1; }
    until runs; do
        left >/dev/null || { echo "it has ended at once: see $log"; exit 1; }
        sleep 0.1
    done
    ;;
stop | kill) # 0 only when nothing is left: another node starts it now. `kill` asks nobody, and is called where kill_timeout is set
    tenths=0
    if [ "$1" = stop ]; then
        pids=$(left) && kill $pids 2>/dev/null
        tenths=$(awk "BEGIN { print int(${HASTMON_TIMEOUT:-10} * 5) }") # half of the time is for an orderly end
    fi
    while pids=$(left); do
        [ $tenths -gt 0 ] || kill -KILL $pids 2>/dev/null
        tenths=$((tenths - 1))
        sleep 0.1
    done
    ;;
status) # 0: it runs. 1: nothing of it is left. Anything else: a primary then calls start, a secondary stop
    runs && exit 0
    left >/dev/null && exit 2
    exit 1
    ;;
esac
exit 0 # role, connect, disconnect, complain, and whatever comes later: nothing to do
