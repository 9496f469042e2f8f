#!/bin/sh
# Carries out the commands of Debian's PostgreSQL units for a server that hastmon runs. hastmon puts the two variables in front of this text.
set -eu
: "${cluster:?}" "${resource:?}"
stopped=$0.stopped

# A server that is down, or that was started without hastmon, is left to Debian's own unit.
pg_ctlcluster "$cluster" status 2>&1 | grep -q '\.hastmon/postgresql\.conf' || exit 0

case $1 in
reload) exec pg_ctlcluster --skip-systemctl-redirect "$cluster" reload ;;
stop)
    : >"$stopped"
    echo "hastmon keeps $cluster running. To stop it on all nodes: hastmonctl stop $resource. On this node: hastmonctl role init $resource"
    ;;
start)
    [ -e "$stopped" ] || exit 0
    rm "$stopped"
    if hastmonctl status "$resource" | grep -q '^ *role: primary'; then exec hastmonctl restart "$resource"; fi
    exec hastmonctl replica restart "$resource"
    ;;
*)
    echo "hastmon runs $cluster. To restart it: systemctl restart postgresql. To reload it: systemctl reload postgresql"
    exit 1
    ;;
esac
