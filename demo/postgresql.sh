# The part of demo/run for --postgresql. It replaces the functions `servers` and `show`.

pg_bin=$(command -v initdb) && pg_bin=${pg_bin%/*}
for found in /usr/pgsql-*/bin /usr/lib/postgresql/*/bin; do [ ! -x "$found/initdb" ] || pg_bin=$found; done
[ -n "$pg_bin" ] && [ "$(uname)" = Linux ] || { say 'This needs Linux and PostgreSQL 14 or later (Debian: apt-get install postgresql)' >&2; exit 69; }

# PostgreSQL does not run as root.
user=$(id -un) as_user=''
[ "$(id -u)" != 0 ] || user=postgres as_user='runuser -u postgres --'

servers() {
    (cd / && $as_user find /proc/[0-9]*/fd/0 -lname "$dir/data/${1:-?}.hastmon/*" 2>/dev/null) | cut -d/ -f3
}

# Runs a statement on whichever server is writable.
sql() {
    "$pg_bin/psql" -XAtq "host=$dir/data,$dir/data port=18461,18462 user=$user dbname=postgres target_session_attrs=read-write" -c "$1"
}

# Inserts numbered rows, and records the number and time of each acknowledged one.
write_rows() {
    row=0
    while [ ! -e "$dir/enough" ]; do
        row=$((row + 1))
        if sql "INSERT INTO written VALUES ($row)" 2>/dev/null; then say "$row $(now)" >>"$dir/acknowledged"; fi
        sleep 0.05
    done
}
rows() { wc -l <"$dir/acknowledged"; }
has_rows() { [ "$(rows)" -ge "$1" ]; }

show() {
    line=$(control b status db 2>/dev/null | sed -n 's/ (cloning.*/ (cloning)/; s/ (rewinding.*/ (rewinding)/; s/ ([^)]* .*//; s/, lag.*//; s/^  copy: //p' |
        awk '{ printf "%-42s", $0 }')
    [ "$line" = "$shown" ] || say "  $(since "$started") s   $line"
    shown=$line
}
is_in_sync() { case $shown in *"$1: streaming, in sync"*) ;; *) false ;; esac }

create_cluster() {
    chmod 711 "$dir"
    install -d -m 700 -o "$user" "$dir/data"
    (cd / && $as_user "$pg_bin/initdb" --no-sync --locale=C --auth-local=trust --auth-host=reject "$dir/data/a") >/dev/null || fail 'initdb failed'
    cat >>"$dir/data/a/postgresql.conf" <<END
listen_addresses = '127.0.0.1, 127.0.0.2'
unix_socket_directories = '$dir/data'
dynamic_shared_memory_type = mmap
END
    # On the loopback network, b's server connects from a's address.
    printf 'local all all trust\nhost replication,postgres hastmon_replication 127.0.0.1/32 scram-sha-256\n' >"$dir/data/a/pg_hba.conf"
    # All nodes share this host, so each needs its own ports, control socket and directory.
    (umask 077 && cat >"$dir/hastmon.conf") <<END
secret  "$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')"
node    a 127.0.0.1:18451
node    b 127.0.0.2:18452
witness w 127.0.0.3:18453
on a { control $dir/a.control }
on b { control $dir/b.control }
on w { control $dir/w.control }

resource db {
    on a { postgresql $dir/data/a port=18461 bin=$pg_bin }
    on b { postgresql $dir/data/b port=18462 bin=$pg_bin }
}
END
}

demonstrate_postgresql() {
    create_cluster
    say
    say 'Starting three nodes on this machine: a has a database, b has an empty directory, and w is a witness.'
    started=$(now)
    for node in a b w; do power_on "$node"; done
    show_until is_in_sync b
    sql 'CREATE TABLE written (id int)' || fail 'cannot create a table'
    : >"$dir/acknowledged"
    write_rows &
    writer=$!
    daemons="$daemons $writer"
    show_until has_rows 30

    say
    say 'A client is writing rows. Now node a loses power: all its processes are killed at once.'
    power_off a
    started=$(now)
    show_until has_rows $(($(rows) + 20))

    say
    say 'Node a is on again, and rejoins as a standby.'
    power_on a
    started=$(now)
    show_until is_in_sync a

    : >"$dir/enough"
    wait "$writer"
    sql 'SELECT id FROM written' >"$dir/present" || fail 'cannot read the table'
    lost=$(cut -d' ' -f1 "$dir/acknowledged" | grep -cvxFf "$dir/present")
    gap=$(awk 'NR > 1 && $2 - last > gap { gap = $2 - last } { last = $2 } END { printf "%.1f", gap / 1000 }' "$dir/acknowledged")
    say
    say "Writes paused for $gap s. Of $(rows) acknowledged rows, $lost were lost."
    [ "$lost" = 0 ] || fail 'acknowledged rows were lost'
    say 'To set this up on your own hosts, see docs/postgresql.md'
    for node in a b; do control "$node" role init db >/dev/null; done
}
