#!/usr/bin/env bash
# A small system container `box` for the tests of machines. It must be sourced after tests/booted/bridges.sh, with the container's unit as the argument:
# systemd-nspawn or lxc. With a second argument `chown`, systemd-nspawn shifts the owners on disk.
# shellcheck disable=SC2016,SC2034,SC2154 # The variables are shared with tests/booted/pages.sh, and commands are expanded on the hosts.
engine=${1:-} ownership=${2:-auto}
case $engine in
systemd-nspawn) root=/var/lib/machines/box ;;
lxc) root=/var/lib/lxc/box/rootfs ;;
*) echo "usage: $0 systemd-nspawn [chown] | lxc" >&2 && exit 64 ;;
esac

# The container answers with its boot ID, floods each client of a second port, keeps those of a third waiting, logs all the time, and records an orderly shutdown.
make_container() {
    mkdir -p "$HASTMON_HOSTS/a/root${root%/*}"
    cp -a "${HASTMON_HOSTS_BASE%/*}/base-trixie" "$HASTMON_HOSTS/a/root$root"
    on a env root="$root" sh -e <<'END'
cd $root
rm -r var/cache/apt var/lib/apt/lists usr/share/doc usr/share/locale usr/share/man
echo box >etc/hostname && systemd-id128 new >etc/machine-id
mknod srv/device c 1 3 && mkfifo srv/pipe && cp usr/bin/true srv/program && setcap cap_net_raw+p srv/program && setfacl -m u:4711:r srv/program
mkdir -p /srv/of-the-host && ln -s /srv/of-the-host srv/link && rmdir /srv/of-the-host
cd etc/systemd/system
serve() {
    printf '[Socket]\nListenStream=%s\nAccept=yes\n[Install]\nWantedBy=sockets.target\n' $2 >$1.socket
    printf '[Service]\nStandardInput=socket\nExecStart=-%s\n' "$3" >$1@.service
}
serve id 7000 'systemctl show --value -p InvocationID work'
serve flood 7001 yes
serve mute 7002 'sleep infinity'
cat >work.service <<FILE
[Service]
ExecStartPre=sh -c 'for link in host0 eth0; do ip link set \$\$link up && ip addr add 192.0.2.10/24 dev \$\$link; done; true'
ExecStart=sh -c 'while sleep 0.5; do date | tee -a /var/log/work.log; done'
ExecStop=touch /srv/was-shut-down
[Install]
WantedBy=multi-user.target
FILE
systemctl -q --root=$root enable id.socket flood.socket mute.socket work
END
}

# Leaves the container running, and starting at each boot, as its engine usually does.
start_container() {
    if [ "$engine" = lxc ]; then
        for node in a b; do on $node sh -c 'echo root:131072:65536 | tee /etc/subuid >/etc/subgid && systemctl enable -q --now lxc'; done
        # The owners are shifted, because LXC 6.0 loses the ID mapping of a root at a reboot inside.
        outside_unit a --wait systemd-nspawn -D "$root" --private-users=131072 --private-users-ownership=chown --resolv-conf=off --link-journal=no true
        printf '%s\n' 'lxc.include = /usr/share/lxc/config/'{common,userns}.conf "lxc.rootfs.path = dir:$root" \
            'lxc.idmap = '{u,g}' 0 131072 65536' 'lxc.start.auto = 1' 'lxc.net.0.'{'type = veth','link = br0','flags = up'} | on a sh -c 'cat >/var/lib/lxc/box/config'
        on a systemctl restart lxc
    else
        printf '[Files]\nPrivateUsersOwnership=%s\n[Network]\nBridge=br0\n' "$ownership" | on a install -D -m 644 /dev/stdin /etc/systemd/nspawn/box.nspawn
        for node in a b; do on $node systemctl enable -q machines.target systemd-nspawn@box; done
        on a machinectl start box
    fi
    await run_id
}

run_id() { on w timeout 1 bash -c 'grep -xE "[0-9a-f]{32}" </dev/tcp/192.0.2.10/7000'; }
has_restarted() { local now && now=$(run_id) && [ "$now" != "$1" ]; }
first_process() { on "$1" sh -c 'grep -lP "^NSpid:\t\d+\t1$" /proc/[0-9]*/status 2>/dev/null | cut -d/ -f3 | grep .'; } # NODE
is_off() { ! first_process "$1" >/dev/null && [ -z "$(guest_links "$1")" ]; }
stays_off() { sleep 2; is_off "$1" || fail "the container runs on $1 after $2"; }
settle() { try 0 w 'hastmonctl cluster' 'OK: ...'; }
attributes() { on "$1" sh -c "cd $root/srv && stat -c '%N %F %t:%T %u:%g %a' device pipe program link && getcap -n program && getfacl -n program"; }
outside_unit() { on "$1" systemd-run -q "${@:2}"; }
inside() { on "$1" nsenter -a -t "$(first_process "$1")" "${@:2}"; } # NODE COMMAND...
shows() { [[ $(on w hastmonctl cluster) == *"$1"* ]]; }
runs_on() { on "$1" hastmonctl is-primary box && run_id; }
edit() { on a sed -i "$1" /etc/hastmon/hastmon.conf && on a hastmonctl apply --yes; } # SED-SCRIPT
setup="hastmonctl setup --deploy --yes --wait 5m a=192.0.2.1 b=192.0.2.2 --witness w=192.0.2.3 --resource box --unit $engine@box"
