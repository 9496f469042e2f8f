# Functions for the commands of the situations. They run on a test host.
# shellcheck disable=SC2154 # situations.rs sets the variables.

ctl() { hastmonctl -c "$config" "$@"; }

# `set -e` ignores a command that follows `!`.
fails() { if "$@"; then return 1; fi; }

# Whether the output of hastmonctl matches, as one line and with any exit code.
says() { # PATTERN ARGUMENT...
    pattern=$1
    shift
    said=$(ctl "$@" 2>&1 | tr -s '\n ' ' ')
    echo "$said"
    echo "$said" | grep -qE -e "$pattern"
}

ok() { says '^OK' cluster; }
warns() { says "^(WARNING|CRITICAL).*($1)" cluster; }
# `cluster` prints one problem with one next step, and no line over 120 characters.
is_said_once() {
    ctl cluster | awk '{ print } /^! / { problems++ } /^    Next/ { steps++ } length > 120 { long++ }
        END { exit problems != 1 || steps != 1 || long }'
}
has_address() { ip -o address | grep -q " $shop/"; }
block_replication() {
    grep -oE ':[0-9]+' /var/lib/hastmon/replica-shop/tunnel-ports | tr -d : |
        xargs -I PORT iptables -I INPUT -i lo -p tcp --sport PORT -j DROP
}
is_alone() { warns "$(hostname) has the only in-sync copy"; }
# The only copy needs its quorum until the next renewal has pinned the votes.
has_pinned_vote() { grep -x 'only_copy yes' /var/lib/hastmon/vote.shop; }

# A condition must hold for longer than a round of the server checks, and than the time limit of a silent server.
stays() {
    for _ in 1 2 3 4 5; do
        sleep 3
        "$@"
    done
}

# The administrator, on this host.
sql() { mariadb -NBe "$1"; }
is() { found=$(sql "SELECT $2") && echo "$2: $found" && [ "$found" = "$1" ]; } # VALUE EXPRESSION
is_readable() { mariadb-dump --all-databases --routines --single-transaction >/dev/null; }
runs() { sql 'SHOW PROCESSLIST' | grep "$1"; }

# A new client of the floating address.
app() { mariadb --connect-timeout=3 --skip-ssl-verify-server-cert -h "$shop" -u app app -NBe "$@"; }

# A table with 100 rows marks a point in the history.
mark() { sql "CREATE TABLE app.$1 (PRIMARY KEY (seq)) SELECT seq FROM app.seq_1_to_100"; }
has() { is 100 "COUNT(*) FROM app.$1"; }
lacks() { is 0 "COUNT(*) FROM information_schema.tables WHERE table_schema = 'app' AND table_name = '$1'"; }

set_options() { printf '%s\n' '[mysqld]' "$@" >"${options%/*}/80-situation.cnf" && sync -f /var/lib; }
server() { cat /run/mysqld/mysqld.pid; }
note_server() { server >/run/noted; }
is_same_server() { [ "$(server)" = "$(cat /run/noted)" ] && kill -0 "$(server)"; }
is_new_server() { sql 'DO 1' && fails is_same_server; }
is_down() { fails pgrep --runstates D,R,S -x mariadbd; }
start_plain() { setsid mariadbd --user=mysql "$@" >>/var/log/plain.log 2>&1 & }

# Leaves a host as it was before MariaDB and hastmon first ran.
wipe() { rm -rf /var/lib/hastmon /var/lib/mysql; }

back_up() {
    mariadb-backup --backup -u root --target-dir=/var/lib/backup
    mariadb-backup --prepare --target-dir=/var/lib/backup
}

restore() {
    rm -rf /var/lib/mysql
    mariadb-backup --move-back --datadir=/var/lib/mysql --target-dir=/var/lib/backup
    chown -R mysql: /var/lib/mysql
    rm -r /var/lib/backup
}

# Writes a self-signed certificate for /etc/mysql/db.key.
issue() { # END, as `date` takes it
    cd "$(mktemp -dp /run)" || return
    printf '%s\n' '[own]' database=index serial=serial new_certs_dir=. default_md=sha256 policy=any '[any]' commonName=supplied >ca.conf
    touch index
    openssl req -new -key /etc/mysql/db.key -subj /CN=shop -out db.csr
    openssl ca -batch -notext -config ca.conf -name own -selfsign -keyfile /etc/mysql/db.key -rand_serial \
        -startdate 200101000000Z -enddate "$(date -ud "$1" +%y%m%d%H%M%SZ)" -in db.csr -out /etc/mysql/db.crt
}

# Moves the data of a stopped server to a disk of its own, which is lost with the power.
use_own_disk() {
    mkfs.ext4 -q -m 0 -d /var/lib/mysql /dev/shm/disk 1400M
    find /var/lib/mysql -mindepth 1 -delete
    sync -f /var/lib
    mount -o loop /dev/shm/disk /var/lib/mysql
    chown mysql: /var/lib/mysql
}

# Makes that disk hang until another host serves. It is thawed in any case, because its writers cannot be killed.
hang_disk_until_failover() {
    mountpoint /var/lib/mysql
    fsfreeze -f /var/lib/mysql
    trap 'fsfreeze -u /var/lib/mysql' EXIT
    for _ in $(seq 20); do
        sleep 2
        if ! has_address && app 'DO 1'; then return; fi
    done
    return 1
}
