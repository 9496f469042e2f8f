# Rewinds or clones a data directory. rebuild.rs runs this as the server's user, after it has written the mark "rebuilding".
# The script outlives hastmon, and may be killed at any point. Its last line of output is shown as progress.
set -eu
method=$1 data_is=$2 bin=$3 data=$4 side=$5 conninfo=$6 slot=$7 major=$8 database=$9
old=$side/old-$database
umask 077

rewind() {
    if [ "$data_is" = crashed ]; then
        # The recovery built into pg_rewind fails on a standby, and can remove WAL that the rewind needs.
        rm -f "$data/standby.signal"
        "$bin/postgres" --single -D "$data" --config_file="$side/postgresql.conf" --wal_log_hints=on --wal_keep_size=1000TB template1
    fi
    "$bin/pg_rewind" --target-pgdata="$data" --source-server="$conninfo" --no-ensure-shutdown --progress
}

# The old data is the last resort if the primary is lost during the clone.
can_keep_old_data() {
    [ "$data_is" != unusable ] && [ -z "$(ls "$side/links")" ] && [ "$(stat -c %d "$data")" = "$(stat -c %d "$side")" ] &&
        [ $(($(du -sk "$data" | cut -f1) * 2)) -lt $(($(stat -f -c '%a * %S' "$data") / 1024)) ]
}

clone() {
    if can_keep_old_data; then
        rm -rf "$old"
        mkdir "$old"
        find "$data" -mindepth 1 -maxdepth 1 -exec mv {} "$old" ';'
    fi
    find "$data" -mindepth 1 -delete
    rm -rf "$side"/links/tablespace-*/PG_"$major"_*
    if [ -L "$side/links/wal" ]; then
        [ ! -d "$side/links/wal" ] || find "$side/links/wal/" -mindepth 1 -delete
        set -- --waldir="$(readlink "$side/links/wal")"
    fi
    chmod g-w,o= "$data"
    "$bin/pg_basebackup" --pgdata="$data" --dbname="$conninfo" --slot="$slot" --checkpoint=fast --no-manifest --no-password --progress "$@"
}

"$method"

# Both tools bring the primary's configuration, certificates and copy ID.
for file in "$side"/saved/*; do
    [ -e "$file" ] || continue
    rm -f "$data/${file##*/}"
    cp -Pp "$file" "$data"
    sync "$data/${file##*/}"
done
rm -f "$data/hastmon.copy"
touch "$data/standby.signal"
sync "$data"
mv "$side/rebuilding" "$side/rebuilt"
sync "$side"
rm -rf "$old" "$side/saved" "$side/links"
