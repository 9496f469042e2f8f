#!/bin/sh
# An `exec` script for one program on Linux. Most services need no script: hastmon.conf has built-in parts for
# addresses, file systems, systemd units and foreground programs (`address`, `filesystem`, `unit`, `process`).
#
# hastmon calls the script as root with an event and the resource name: service.sh start web. It acts on the exit code and logs the output.
# The environment has HASTMON_TIMEOUT (the time limit in seconds), HASTMON_REASON, HASTMON_ROLE and more; see HOOKS in hastmon.conf(5).
#
# Make one copy per service and edit the settings above the dashed line. Test it while the service is stopped: hastmonctl test-exec web

PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin # the daemon's environment may have no PATH
program=/usr/local/bin/webd
run() { exec "$program" --foreground; }
background=no                   # yes: the program forks into the background and writes the pidfile itself
pidfile=/run/webd.pid
log=/var/log/webd.log
answers() { true; }             # a quick health check that succeeds only if the service works

# ------------------------------------------------------------------------------------------------------------------

# A control group tracks every process that the program starts, in any session.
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
start) # no effect if the service is running; exits with 0 once it works
    runs && exit 0
    "$0" stop "$2" || exit 1 # clean up hanging processes and the remains of a crash
    # Redirect the output: the worker that reads the output of this script may exit before the service does.
    (mkdir -p "${procs%/*}" && echo 0 >"$procs" && begin) </dev/null >>"$log" 2>&1 || { echo "it does not start: see $log"; exit 1; }
    until runs; do
        left >/dev/null || { echo "it has ended at once: see $log"; exit 1; }
        sleep 0.1
    done
    ;;
stop | kill) # exit 0 only when no process is left, because another node then starts the service. `kill` (needs kill_timeout) sends KILL at once
    tenths=0
    if [ "$1" = stop ]; then
        pids=$(left) && kill $pids 2>/dev/null
        tenths=$(awk "BEGIN { print int(${HASTMON_TIMEOUT:-10} * 5) }") # allow half of the time for a clean shutdown
    fi
    while pids=$(left); do
        [ $tenths -gt 0 ] || kill -KILL $pids 2>/dev/null
        tenths=$((tenths - 1))
        sleep 0.1
    done
    ;;
status) # 0: running. 1: no process is left. Anything else: unknown, so a primary calls start and a secondary calls stop
    runs && exit 0
    left >/dev/null && exit 2
    exit 1
    ;;
esac
exit 0 # ignore role, connect, disconnect, complain and any future event
