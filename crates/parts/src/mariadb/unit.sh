#!/bin/sh
# Carries out the commands of mariadb.service for a server that hastmon runs. hastmon puts the three variables in front of this text.
set -eu
: "${resource:?}" "${writable:?}" "${prepared:?}"
stopped=$0.stopped

if [ "$1" = stop ]; then
    : >"$stopped"
    echo "hastmon keeps MariaDB running. To stop it on all nodes: hastmonctl stop $resource. On this node: hastmonctl role init $resource"
    exit
fi
[ -e "$stopped" ] || exit 0
trap 'rm -f "$stopped"' EXIT
if hastmonctl status "$resource" | grep -q '^ *role: primary'; then
    ready=$writable
    set -- restart
else
    ready=$prepared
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
