#!/bin/sh
# The restore_command of a server that hastmon has started. It calls the administrator's command, and admits only this copy's own history.
# After exit status 1, the server uses its own pg_wal and the primary.
bin=$1 timeline=$2 file=$3 target=$4 restartpoint=$5
side=${0%/*}

# While a call runs, the server can neither stream nor be promoted. All three values are seconds.
time_limit=15
# The server repeats failed calls all the time, so a failure that took this long suspends them.
slow_failure=3
suspension=60

refuse() {
    echo "hastmon: $1; the archive is not used for $suspension s" >&2
    rm -f "$target"
    date +%s >"$side/restore.suspended"
    exit 1
}

[ -s "$side/restore.command" ] || exit 1
case $file in
*.history)
    # Later timelines come only from the primary. Any restored backup can add one to the archive.
    if [ -e "pg_wal/$file" ] || [ $((0x${file%.history})) -gt "$timeline" ]; then exit 1; fi
    ;;
esac

began=$(date +%s)
if [ -s "$side/restore.suspended" ] && read -r since <"$side/restore.suspended"; then
    if [ "$began" -ge "$since" ] && [ "$began" -lt $((since + suspension)) ]; then exit 1; fi
fi
if ! timeout -s KILL "$time_limit" /bin/sh "$side/restore.command" "$file" "$target" "$restartpoint"; then
    took=$(($(date +%s) - began))
    [ "$took" -lt "$slow_failure" ] || refuse "restore_command has not delivered $file after $took s"
    exit 1
fi
[ -s "$target" ] || exit 1

# The server overwrites its own segment with this one, which another server may have written under the same name.
if [ -e "pg_wal/$file" ] && ! cmp -s "pg_wal/$file" "$target"; then
    [ -x "$bin/pg_waldump" ] || refuse "$bin/pg_waldump is missing"
    last=$("$bin/pg_waldump" "pg_wal/$file" 2>/dev/null | grep -a '^rmgr:' | tail -n 1)
    # A segment that was recycled for later use has no records.
    [ -n "$last" ] || exit 0
    last=${last#*lsn: */}
    # The header of a record ends with the record's checksum.
    header_bytes=24
    cmp -s -n $((0x${last%%,*} % $(wc -c <"pg_wal/$file") + header_bytes)) "pg_wal/$file" "$target" ||
        refuse "$file in the archive was written by another server"
fi
