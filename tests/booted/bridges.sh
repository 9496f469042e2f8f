#!/usr/bin/env bash
# Gives the hosts a and b a bridge br0 for system containers. It replaces functions of tests/booted/pages.sh, and must be sourced after tests/booted/image.sh.
# shellcheck disable=SC2154 # The variables are shared with tests/booted/pages.sh.

plug_in() { # NODE
    local link=eth0
    if [[ $1 == [ab] ]]; then
        link=br0
        ip -n "$tag-$1" link show br0 >/dev/null 2>&1 || ip -n "$tag-$1" link add br0 address "02:00:00:00:00:0$1" up type bridge
        ip -n "$tag-$1" link set eth0 master br0
    fi
    ip -n "$tag-$1" addr add "${address[$1]}/24" dev $link
    # All hosts have the ID of their image. systemd-nspawn derives a container's MAC address from it.
    md5sum <<<"$1" | cut -c 1-32 >"$HASTMON_HOSTS/$1/root/etc/machine-id"
    on "$1" systemctl restart systemd-journald 2>/dev/null || :
}

# The network namespace of a host outlasts its power, and so can the interface of a container.
pull_the_plug() { # NODE
    local link
    cut_at=${EPOCHREALTIME/[.,]/}
    $hosts off "$1"
    ip -n "$tag-$1" addr flush dev br0
    for link in $(guest_links "$1"); do ip -n "$tag-$1" link del "$link" 2>/dev/null || :; done
    after_power_loss
}
after_power_loss() { :; }

guest_links() { ip -n "$tag-$1" -br link show type veth | cut -d@ -f1 | grep -vx eth0 || :; } # NODE

# Prints the seconds from the last power loss until a command succeeds.
time_since_power_loss() { # TITLE COMMAND...
    local end=$((SECONDS + patience)) took
    until "${@:2}" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || fail "timed out waiting for: ${*:2}"
        sleep 0.2
    done
    took=$(((${EPOCHREALTIME/[.,]/} - cut_at) / 100000))
    echo "FIGURE: $1 after a power loss: $((took / 10)).$((took % 10)) s"
}
