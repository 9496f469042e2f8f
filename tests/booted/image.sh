#!/usr/bin/env bash
# Boots hosts from tests/booted/image, for the functions of tests/booted/pages.sh, which must be sourced first. HASTMON_BIN is a directory with hastmon and
# hastmonctl; without it, they are built.
# shellcheck disable=SC2034,SC2154 # The variables are shared with tests/booted/pages.sh.
export HASTMON_HOSTS_SUITE=trixie
# Container engines need these system calls.
export HASTMON_HOSTS_OPTIONS='--system-call-filter=bpf --system-call-filter=@keyring'

prepare() { # NODE
    local root=$HASTMON_HOSTS/$1/root
    plug_in "$1"
    cp "${HASTMON_BIN:-target/debug}"/{hastmon,hastmonctl} "$root/usr/sbin/"
    cp packaging/systemd/* "$root/usr/lib/systemd/system/"
    echo "127.0.1.1 $1" >>"$root/etc/hosts"
    on "$1" systemctl enable -q --now ssh
}

# shellcheck disable=SC2120 # Most scripts use the default image.
boot_image_hosts() { # [IMAGE]
    say "hosts"
    sh tests/lib/tools debootstrap:debootstrap systemd-nspawn:systemd-container ip:iproute2 pgrep:procps
    [ -n "${HASTMON_BIN:-}" ] || cargo build --locked -p hastmon --bins
    HASTMON_HOSTS_BASE=$(tests/booted/image "${1:-}")
    export HASTMON_HOSTS_BASE
    tag=${HASTMON_HOSTS##*/}
    trap '$hosts down >/dev/null 2>&1' EXIT
    $hosts up
    for_hosts prepare "$nodes"
    let_in a
}

await() { # COMMAND...
    local end=$((SECONDS + patience))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || fail "timed out waiting for: $*"
        sleep 0.5
    done
}

# Gives a host its own PostgreSQL, as an installation does.
new_postgresql() { on "$1" sh -c 'pg_dropcluster 17 main && pg_createcluster --locale C.UTF-8 17 main -- --no-sync && systemctl enable -q --now postgresql' >/dev/null; }
close_firewall() { on "$1" sh -c 'ufw logging off && ufw allow 22/tcp && ufw --force enable && systemctl enable -q ufw' >/dev/null; }

# Prints the seconds from the beginning of a command until w gets an answer from the URL.
time_until_answer() { # TITLE URL COMMAND...
    local began=${EPOCHREALTIME/[.,]/} took
    "${@:3}" || return 1
    # shellcheck disable=SC2016 # The host expands it.
    on w timeout "$patience" sh -c 'until curl -fsk --connect-timeout 0.3 -m 20 -o /dev/null "$0"; do sleep 0.1; done' "$2" || fail "$2 does not answer"
    took=$(((${EPOCHREALTIME/[.,]/} - began) / 100000))
    echo "FIGURE: $1: $((took / 10)).$((took % 10)) s"
}
power_off() { $hosts off "$1" && ip -n "$tag-$1" addr flush dev eth0; }
