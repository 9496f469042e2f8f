#!/bin/sh
# Carries out the commands of mariadb.service for a server that hastmon runs. hastmon puts the four variables in front of this text.
set -eu
: "${resource:?}" "${writable:?}" "${prepared:?}" "${process:?}"
# After a stop, this file has the word "deferred" or "ended".
stopped=$0.stopped

has_role() { hastmonctl status "$resource" | grep -q "^ *role: $1"; }
runs() { [ -s "$process" ] && grep -qsz '^--log-bin=hastmon-bin$' "/proc/$(cat "$process")/cmdline"; }

# A restart and a package upgrade end with a start, which restarts the server in place. At a shutdown, hastmon stops it.
may_defer() {
    systemctl list-jobs --no-legend mariadb.service | grep -q restart ||
        grep -qsz '^DPKG_MAINTSCRIPT_PACKAGE=mariadb' /proc/[0-9]*/environ ||
        [ "$(systemctl is-system-running)" = stopping ]
}

# systemctl reports success even if this fails, and people then copy the files. So the server must really end.
end_server() {
    if hastmonctl role init "$resource"; then
        echo "This node has the role init for $resource, and another may take over. To end that: systemctl start mariadb"
        for _ in $(seq 60); do
            runs || return 0
            sleep 0.5
        done
    fi
    # The daemon is down, or the resource is paused.
    if runs; then kill "$(cat "$process")"; fi
    while runs; do sleep 0.5; done
}

if [ "$1" = stop ]; then
    if may_defer; then
        echo deferred >"$stopped"
    else
        echo ended >"$stopped"
        end_server
    fi
    exit
fi
[ -e "$stopped" ] || exit 0
trap 'rm -f "$stopped"' EXIT
ready=$prepared
if grep -q ended "$stopped"; then
    if runs; then exit; fi
    if has_role init; then set -- role secondary; else set -- status; fi
elif has_role primary; then
    ready=$writable
    set -- restart
else
    set -- replica restart
fi
touch "$stopped"
hastmonctl "$@" "$resource" &
job=$!
# The restart may start units that wait for this one, so this script waits only for the server.
for _ in $(seq 240); do
    [ -z "$(find "$ready" -newer "$stopped" 2>/dev/null)" ] || exit 0
    if [ -n "$job" ] && ! kill -0 "$job" 2>/dev/null; then
        wait "$job"
        job=
    fi
    sleep 0.5
done
echo "MariaDB is not back after two minutes. See: hastmonctl status $resource"
exit 1
