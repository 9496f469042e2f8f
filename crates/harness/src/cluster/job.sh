#!/bin/sh
# The script of the resource job. Its service is one process, whose start and end are recorded in /var/log/job-events.
# A hook first reads /run/job-before-EVENT if that file exists, so that a fault can make it slow, fail or hang.
# `stop` starts no program until the end is recorded, because a starved host could then exceed the stop budget.
pidfile=/run/job.pid

record() {
    read -r now _ </proc/uptime
    read -r host </proc/sys/kernel/hostname
    echo "${now%.*}${now#*.}0000000 $host $1 job pid=$$" >>/var/log/job-events
}

runs() {
    { read -r pid <$pidfile && read -r _ program state _ <"/proc/$pid/stat"; } 2>/dev/null && [ "$state" != Z ]
}

record_end() {
    [ ! -e $pidfile ] || { record down && rm -f $pidfile; }
}

# The process ID is saved before the process leaves the hook's group. Of two simultaneous starts, only one creates the file.
serve() {
    set -C
    read -r self _ </proc/self/stat
    echo "$self" >$pidfile || exit
    record up
    exec setsid sleep 2000000
}

# shellcheck source=/dev/null
[ ! -e "/run/job-before-$1" ] || . "/run/job-before-$1"

case $1 in
start)
    runs && exit 0
    record_end
    serve </dev/null >/dev/null 2>&1 &
    until runs && [ "$program" = "(sleep)" ]; do sleep 0.01; done
    ;;
status)
    runs && exit 0
    record_end
    exit 1
    ;;
stop)
    while runs; do kill -9 "$pid" 2>/dev/null; done
    record_end
    ;;
esac
exit 0
