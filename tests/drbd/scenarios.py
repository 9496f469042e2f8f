"""The scenarios of tests/drbd/run. Most begin with pair(), which reuses the running cluster, and end with settle(), which checks the writes."""

import json
import re
import statistics
import time

import guide
import hints
import stack
from checks import (
    IN_SYNC,
    drbd,
    lost_writes,
    other,
    require_all_writes,
    require_no_start,
    settle,
    status,
    wait_for_status,
    wait_for_writes,
    wait_until_in_sync,
)
from rig import (
    FLOATING,
    a,
    acks,
    b,
    boot,
    cut_drbd_link,
    end_throttle,
    fresh,
    heal_drbd_link,
    require,
    say,
    shared,
    start_hastmon,
    throttle_drbd_link,
    w,
    wait_for,
)

DISK = "/dev/mapper/data"
INIT = "hastmonctl replica init --yes files"
KILL_DAEMON = "kill -9 $(cat /run/hastmon.pid)"
WITH_DRBD = f"drbd {DISK} protected=on\n    filesystem /dev/drbd0 /srv/files ext4"
EXISTING_RESOURCE = f"""resource r0 {{
    device /dev/drbd0;
    disk {DISK};
    meta-disk internal;
    net {{ protocol C; }}
    options {{ on-no-data-accessible suspend-io; }}
    on a {{ address 192.0.2.1:7788; }}
    on b {{ address 192.0.2.2:7788; }}
}}"""
FENCING = "fencing resource-and-stonith;"
HANDLER = 'fence-peer "test -e /run/hastmon-drbd/$DRBD_RESOURCE.promoting && exit 4";'

ALL = {}


def scenario(function):
    ALL[function.__name__] = function
    return function


def configuration(storage=WITH_DRBD):
    return f"""secret "only for the guests of this test"
remote_apply on
apply_key 391a89430ae77be687dabbc691bd14d453ea7937f8b74ecd36ab47619ec5ba55
node a 192.0.2.1
node b 192.0.2.2
witness w 192.0.2.3
resource files {{
    {storage}
    process /usr/local/bin/writer
    address {FLOATING}/24
}}"""


def start(storage=WITH_DRBD, edit=str):
    for node in a, b:
        node.do("mkdir -p /srv/files && sync")
    start_hastmon(edit(configuration(storage)))


def wait_until_init_is_offered():
    wait_for_status(a, r"copy: a: .*replica init.*\n *copy: b: .*replica init")


def initialize(storage=WITH_DRBD, mode="tiny", edit=str):
    """Creates a cluster from blank disks, and returns the primary and the standby."""
    fresh(mode)
    start(storage, edit)
    wait_until_init_is_offered()
    say(a.do(INIT))
    return settle()


def pair():
    """Returns the primary and the standby of a healthy cluster, which it first creates from blank disks if there is none."""
    if not shared.get("has_pair"):
        initialize()
        shared["has_pair"] = True
    return settle()


def wait_until_alone(primary):
    """Waits until the primary acknowledges writes that its peer does not get."""
    wait_for(f"{primary} has no current peer", lambda: "UpToDate/UpToDate" not in drbd(primary), 0.5)
    wait_for_writes(primary)


def switch_over():
    """The checks read the primary only, so this also proves the content of the other copy."""
    primary, standby = settle()
    say(primary.do("hastmonctl switchover files"))
    require(settle()[0] is standby, "the resource has not moved")


def require_refusal(case):
    before = a.checksum(), b.checksum()
    code, output = a.run(INIT)
    say(f"{case}:\n{output}")
    require(code != 0, f"{case}: init has not refused")
    require((a.checksum(), b.checksum()) == before, f"{case}: init has changed a device")


@scenario
def first_start():
    fresh()
    for node in a, b:
        node.do(f"mkfs.ext4 -qF {DISK} 80M")
    b.do(f"mount {DISK} /mnt && echo precious >/mnt/old && umount /mnt")
    before = a.checksum(), b.checksum()
    start()
    wait_until_init_is_offered()
    require_no_start(a, b)
    require((a.checksum(), b.checksum()) == before, "a device has changed before init")
    require_refusal("both devices have a file system")

    a.do(f"dd if=/dev/zero of={DISK} bs=1M count=96 oflag=direct")
    a.disk("resize 64")
    require_refusal("the source is larger than the other device")
    a.disk("heal")
    b.disk("resize 80")
    require_refusal("the file system fills its device")
    b.disk("heal")

    problems = json.loads(w.run("hastmonctl cluster --json")[1])["problems"]
    require([problem["command"] for problem in problems] == ["hastmonctl replica init files"], f"cluster shows {problems}")
    say(a.do(INIT))
    require(settle()[0].do("cat /srv/files/old") == "precious", "the existing file is damaged")
    switch_over()


@scenario
def existing_pair():
    fresh()
    for node in a, b:
        node.write("/etc/drbd.d/r0.res", EXISTING_RESOURCE)
        node.do("modprobe drbd && drbdadm create-md --force r0 && drbdadm up r0")
    wait_for("DRBD connects", lambda: "cs:Connected" in drbd(a))
    a.do("drbdadm new-current-uuid --clear-bitmap r0/0")
    wait_for("DRBD is in sync", lambda: re.search(IN_SYNC, drbd(a)))
    a.do("drbdadm primary r0 && mkfs.ext4 -q /dev/drbd0 && mount /dev/drbd0 /mnt && { writer /mnt & echo $! >/run/writer; }")
    wait_for_writes(a)
    # Pacemaker's agent demotes, and then takes DRBD down.
    a.do("kill $(cat /run/writer)")
    wait_for("the file system is unmounted", lambda: a.run("umount /mnt")[0] == 0)
    a.do("drbdadm secondary r0")
    for node in b, a:
        node.do("drbdadm down r0 && dmesg --clear")

    storage = WITH_DRBD.replace(DISK, "r0")
    a.write("/root/hastmon.conf", configuration(storage))
    code, output = a.run("hastmonctl check -c /root/hastmon.conf")
    require(code != 0 and FENCING in output and HANDLER in output, f"check does not demand the missing lines:\n{output}")
    for node in a, b:
        node.write("/etc/drbd.d/r0.res", EXISTING_RESOURCE.replace("net {", f"disk {{ {FENCING} }}\n    handlers {{ {HANDLER} }}\n    net {{"))
    start(storage)
    primary, standby = settle()
    # The counter starts anew if DRBD is restarted, so the kernel's log is read too.
    received_kb = int(re.search(r"nr:(\d+)", drbd(standby))[1])
    synced_kb = sum(map(int, re.findall(r"will sync (\d+) KB", standby.do("dmesg"))))
    say(f"{standby} has received {received_kb} KB, of which {synced_kb} KB by resynchronization")
    require(max(received_kb, synced_kb) < 48 << 10, "more than half of the disk was copied")
    require(re.search(r"c-min-rate\s+0", standby.do("drbdsetup show r0")), "DRBD's own rates are in use")
    primary.power_off()
    wait_for_writes(standby)
    primary.power_on()
    settle()


@scenario
def switchover():
    pair()
    switch_over()


@scenario
def drain():
    primary, standby = pair()
    primary.do(f"hastmonctl drain {primary}")
    wait_for_writes(standby)
    primary.do(f"hastmonctl undrain {primary}")
    settle()


@scenario
def commands():
    primary, standby = pair()
    for command in "restart files", "stop files", "start files", "drill --yes files":
        say(primary.do(f"hastmonctl {command}"))
    primary, standby = settle()
    for action in "restart", "rebuild --yes":
        say(standby.do(f"hastmonctl replica {action} files"))
        settle()
    require(re.search(r"will sync 9\d{4} KB", standby.do("dmesg | grep 'will sync' | tail -n 1")), "the rebuild has not copied the whole disk")

    say("during a pause, the primary still goes on without a lost standby")
    primary.do("hastmonctl pause files")
    cut_drbd_link()
    wait_until_alone(primary)
    heal_drbd_link()
    primary.do("hastmonctl resume files")
    switch_over()


@scenario
def apply():
    primary, _ = pair()
    edit = "sed -i '{}' /etc/hastmon/hastmon.conf && hastmonctl apply --yes {}"
    say(primary.do(edit.format("s/ ext4/ ext4 noatime/", "")))
    primary, _ = settle()
    require("noatime" in primary.do("grep drbd0 /proc/mounts"), "the change has no effect")

    say("a wrong device is never written to, and the change is undone")
    code, output = primary.run(edit.format(f"s,{DISK},/dev/vdc,", "--wait 20s"))
    require(code != 0, f"apply has accepted a wrong device:\n{output}")
    say(output)
    primary, _ = settle()
    say(primary.do(edit.format(f"s,drbd /.*,drbd {DISK} protected=on port=7799,", "--at-once")))
    wait_for("DRBD uses the new port", lambda: all(":7799" in node.run("drbdsetup show all")[1] for node in (a, b)))
    settle()
    # The other scenarios cut the default port.
    shared.clear()


@scenario
def replaced_disk_with_external_metadata():
    def split(node):
        node.do(f"dmsetup create files --table '0 131072 linear {DISK} 0' && dmsetup create meta --table '0 8192 linear {DISK} 131072' && dmsetup mknodes")

    fresh()
    for node in a, b:
        split(node)
    start(WITH_DRBD.replace(DISK, "/dev/mapper/files meta=/dev/mapper/meta"))
    wait_until_init_is_offered()
    a.do(INIT)
    primary, standby = settle()
    wait_for("the standby has noted its data", lambda: standby.run("test -s /var/lib/hastmon/replica-files/drbd-data")[0] == 0)
    standby.do("hastmonctl role init files")
    wait_for("DRBD is down", lambda: "ds:" not in drbd(standby))
    say("in the role init, an operator can use the device")
    standby.do("sleep 2 && drbdadm up hastmon0 && sleep 5 && grep ds: /proc/drbd && drbdadm down hastmon0")
    standby.do("dd if=/dev/zero of=/dev/mapper/files bs=1M count=64 oflag=direct && hastmonctl role secondary files")
    wait_for_status(primary, "no longer holds the data")
    standby.do("drbdadm -- --force wipe-md minor-0")
    wait_for_status(primary, "it is not initialized")
    say(primary.do(INIT))
    switch_over()
    shared.clear()


@scenario
def primary_power_loss():
    primary, standby = pair()
    primary.power_off()
    wait_for_writes(standby)
    require_all_writes(standby)
    primary.power_on()
    settle()


@scenario
def standby_power_loss():
    primary, standby = pair()
    standby.power_off()
    wait_until_alone(primary)
    standby.power_on()
    switch_over()


@scenario
def total_power_loss():
    primary, standby = pair()
    # One right after the other, so that no node can record a loss.
    for node in primary, standby, w:
        node.process.kill()
    for node in primary, standby, w:
        node.power_off()
    w.power_on()
    standby.power_on()
    require_no_start(standby)
    primary.power_on()
    settle()


def isolate_primary(primary, standby):
    primary.isolate()
    wait_for_writes(standby)
    # A killed process may remain in frozen I/O for a while, but it must end without the network.
    wait_for(f"{primary} has no address and no writer", lambda: FLOATING not in primary.do("ip address") and primary.run("pgrep -x writer")[0] == 1)
    wait_for(f"{primary} has unmounted the disk", lambda: "/dev/drbd0" not in primary.do("cat /proc/mounts"))
    require_all_writes(standby)
    primary.rejoin()
    switch_over()


@scenario
def primary_isolated():
    isolate_primary(*pair())


@scenario
def primary_isolated_with_foreign_writers():
    primary, standby = pair()
    known = {ack.record[:8] for ack in acks[:]}
    primary.do("writer & writer /srv/files /dev/drbd0 &")
    wait_for("both writers run", lambda: len({ack.record[:8] for ack in acks[:]} - known) == 2)
    isolate_primary(primary, standby)


@scenario
def standby_isolated():
    primary, standby = pair()
    standby.isolate()
    wait_until_alone(primary)
    require_no_start(standby)
    standby.rejoin()
    switch_over()


@scenario
def link_cut_with_power_loss():
    primary, standby = pair()
    cut_drbd_link()
    primary.power_off()
    wait_for_writes(standby)
    heal_drbd_link()
    primary.power_on()
    settle()


def lose_only_copy():
    """Returns the old primary, which is off, and the standby, which lacks acknowledged writes."""
    primary, standby = pair()
    cut_drbd_link()
    wait_until_alone(primary)
    primary.power_off()
    heal_drbd_link()
    require_no_start(standby)
    return primary, standby


@scenario
def link_cut_before_power_loss():
    primary, _ = lose_only_copy()
    primary.power_on()
    wait_for_writes(primary)
    switch_over()


def break_disk(node, fault, survivor):
    node.disk(fault)
    wait_until_alone(survivor)
    require_all_writes(survivor)
    node.disk("heal")
    switch_over()


@scenario
def primary_disk_fails():
    primary, standby = pair()
    break_disk(primary, "fail", standby)


@scenario
def standby_disk_fails():
    primary, standby = pair()
    break_disk(standby, "fail", primary)


@scenario
def primary_disk_pauses():
    primary, standby = pair()
    primary.disk("hang")
    wait_for("the cluster reports it", lambda: "its disk does not answer" in standby.run("hastmonctl cluster")[1])
    # Longer than earlier releases waited before they detached the disk.
    time.sleep(65)
    require("ds:UpToDate/UpToDate" in drbd(primary), "the disk was given up")
    primary.disk("heal")
    switch_over()


@scenario
def primary_disk_hangs():
    primary, standby = initialize(WITH_DRBD.replace(DISK, f"{DISK} detach_after=20s"))
    primary.disk("hang")
    wait_until_alone(standby)
    require_all_writes(standby)
    # DRBD can crash the kernel if a disk completes requests that it has given up on, so the repair is a reboot.
    primary.power_off()
    primary.power_on()
    switch_over()


@scenario
def standby_disk_hangs():
    primary, standby = pair()
    break_disk(standby, "hang", primary)


@scenario
def standby_disk_fails_before_power_loss():
    primary, standby = pair()
    standby.disk("fail")
    # The first acknowledgement may be that of a write from before the fault.
    wait_for_writes(primary, count=3)
    primary.power_off()
    standby.disk("heal")
    require_no_start(standby)
    primary.power_on()
    switch_over()


def begin_slow_resync():
    primary, standby = pair()
    cut_drbd_link()
    wait_until_alone(primary)
    primary.do("dd if=/dev/urandom of=/srv/files/ballast bs=1M count=56 oflag=direct conv=fsync && md5sum /srv/files/ballast >/srv/files/sum && sync")
    throttle_drbd_link(standby)
    heal_drbd_link()
    say(wait_for_status(primary, rf"{standby}: preparing, NOT in sync .*resynchronizing: \d+ %.*")[0])
    require("cs:SyncTarget" in drbd(standby), "the resynchronization has ended too early")
    return primary, standby


def end_slow_resync(standby):
    end_throttle(standby)
    switch_over()
    wait_until_in_sync()[0].do("md5sum -c /srv/files/sum && rm /srv/files/ballast")


@scenario
def resync_target_power_loss():
    primary, standby = begin_slow_resync()
    standby.power_off()
    wait_for_writes(primary, count=30)
    standby.power_on()
    end_slow_resync(standby)


@scenario
def resync_source_power_loss():
    primary, standby = begin_slow_resync()
    primary.power_off()
    require_no_start(standby)
    primary.power_on()
    end_slow_resync(standby)


@scenario
def daemons_killed():
    _, standby = pair()
    say("the standby's daemon is killed")
    standby.do(f"{KILL_DAEMON}; sleep 5; start-hastmon")
    primary, standby = settle()
    say("the primary's daemon is killed, and stays down")
    primary.do(KILL_DAEMON)
    wait_for_writes(standby)
    primary.do("start-hastmon")
    settle()
    say("all daemons are killed, and start again")
    w.power_off()
    for command in KILL_DAEMON, "start-hastmon":
        for node in a, b:
            node.do(command)
    w.power_on()
    settle()


@scenario
def replaced_disk():
    _, standby = pair()
    standby.power_off()
    standby.replace_disk()
    blank = standby.checksum()
    standby.power_on()
    wait_for_status(standby, "replica init")
    require_no_start(standby)
    require(standby.checksum() == blank, "the new disk has changed before init")
    say(standby.do(INIT))
    switch_over()


@scenario
def forced_promotion_loses_writes():
    """Shows that the check can fail."""
    old, new = lose_only_copy()
    new.do("hastmonctl role --force --yes primary files")
    wait_for_writes(new)
    lost = lost_writes(new)
    say(f"the check reports {len(lost)} lost writes")
    require(lost, "the check has not noticed the loss")

    before = old.checksum(without_metadata=True)
    old.power_on()
    wait_for_status(old, "replica rebuild")
    require_no_start(old)
    require(old.checksum(without_metadata=True) == before, f"the data on {old} was changed without an order")
    old.do("hastmonctl replica rebuild --yes files")
    for ack in [ack for ack in acks[:] if ack.record in lost]:
        acks.remove(ack)
    switch_over()


def write_ballast(primary):
    """Writes what a snapshot lacks, for longer than the nodes' counter needs to show it."""
    primary.do("cd /srv/files && dd if=/dev/urandom of=ballast bs=1M count=24 oflag=direct conv=fsync && md5sum $PWD/ballast >sum && sync")
    wait_for_writes(primary, count=100)


def require_ballast_on_both():
    for _ in range(2):
        settle()[0].do("echo 3 >/proc/sys/vm/drop_caches && md5sum -c /srv/files/sum")
        switch_over()


def restore(node, *images):
    """The switchover in between gives DRBD a bitmap that it takes for complete."""
    node.snapshot()
    write_ballast(settle()[0])
    if "ro:Primary" in drbd(node):
        switch_over()
    switch_over()
    node.restore(*images)
    wait_until_alone(other(node))
    node.power_on()
    require_ballast_on_both()
    settle()[0].do("rm /srv/files/ballast")


@scenario
def standby_restored():
    restore(pair()[1], "root", "disk")


@scenario
def primary_restored():
    restore(pair()[0], "root", "disk")


@scenario
def disk_restored():
    restore(pair()[1], "disk")


@scenario
def system_restored():
    restore(pair()[1], "root")


@scenario
def primary_restored_while_all_are_off():
    primary, standby = pair()
    primary.snapshot()
    write_ballast(primary)
    for node in primary, standby:
        node.process.kill()
    standby.power_off()
    primary.restore("root", "disk")
    primary.power_on()
    require_no_start(primary)
    standby.power_on()
    require_ballast_on_both()
    settle()[0].do("rm /srv/files/ballast")


@scenario
def verify():
    primary, standby = pair()
    standby.do(f"dd if=/dev/urandom of={DISK} bs=4k seek=23000 count=1 oflag=direct")
    primary.do("drbdadm verify hastmon0")
    wait_for_status(primary, "differ from the primary's data.*replica rebuild")
    require(primary.run("hastmonctl switchover files")[0] != 0, "a copy that differs has taken over")
    standby.do("hastmonctl replica rebuild --yes files")
    settle()
    primary.do("drbdadm verify hastmon0")
    wait_for("the comparison has ended", lambda: re.search(IN_SYNC, drbd(primary)))
    require("oos:0" in drbd(primary), "the copies still differ")
    switch_over()


@scenario
def sabotaged_by_hand():
    primary, standby = pair()

    def verdict():
        return standby.run("hastmonctl cluster")[1]

    say("the primary cannot commit")
    primary.do("drbdadm suspend-io hastmon0")
    wait_for("the cluster reports it", lambda: re.search("^CRITICAL.*I/O is suspended", verdict(), re.DOTALL))
    primary.do("drbdadm resume-io hastmon0")
    require(settle()[0] is primary, "the resource has moved")

    say("its writes no longer wait for the standby's disk")
    # DRBD itself refuses protocol A with hastmon's fencing policy.
    primary.do("drbdsetup net-options $(drbdadm -d disconnect hastmon0 | cut -d' ' -f3,4) --protocol=B")
    wait_for("DRBD has protocol C again", lambda: re.search(IN_SYNC + " C ", drbd(primary)))
    settle()
    wait_for("the cluster is OK", lambda: verdict().startswith("OK"))
    switch_over()


@scenario
def second_resource():
    primary, _ = pair()
    for node in a, b:
        node.do("dmsetup create two --table '0 65536 zero' && dmsetup mknodes && cp /etc/hastmon/hastmon.conf /root/before")
        node.write("/etc/drbd.d/r9.res", EXISTING_RESOURCE.replace("r0", "r9").replace("drbd0", "drbd9").replace("7788", "7789").replace(DISK, "/dev/vdz"))
    apply_with = "cp /root/before /etc/hastmon/hastmon.conf && printf '{}' >>/etc/hastmon/hastmon.conf && hastmonctl apply --yes --wait 20s"
    second = "resource two {{\\n drbd /dev/mapper/two protected=on minor=1 {}\\n}}\\n"

    def has_file():
        return [node for node in (a, b) if node.run("test -e /etc/drbd.d/hastmon1.res")[0] == 0]

    for port in "port=7788", "":
        code, output = primary.run(apply_with.format(second.format(port)))
        say(output)
        require(code != 0 and "port" in output and not has_file(), "a port that is in use was accepted")
    say(primary.run(apply_with.format(second.format("port=7790")))[1])
    wait_for("both nodes have defined it", lambda: has_file() == [a, b])
    say(primary.do(apply_with.format("")))
    wait_for("its files are gone", lambda: not has_file())
    for node in a, b:
        node.do("drbdadm dump all && rm /etc/drbd.d/r9.res && dmsetup remove two")
    switch_over()


@scenario
def two_networks():
    initialize(edit=lambda text: re.sub(r" 192\.0\.2\.(\d)\n", r" 192.0.2.\1 198.51.100.\1\n", text))
    for role, link in (0, "eth0"), (1, "eth0"), (0, "eth1"), (1, "eth1"):
        node = settle()[role]
        say(f"{node} loses {link}")
        node.do(f"ip link set {link} down")
        if link == "eth0":
            wait_until_alone(other(node))
            wait_for(f"{other(node)} has the address", lambda lost=node: FLOATING in other(lost).do("ip address"))
        else:
            wait_for_writes(count=60)
            require(re.search(IN_SYNC, drbd(node)), "DRBD has lost its connection")
        node.do(f"ip link set {link} up")
    settle()


def reboot(*nodes):
    for node in nodes:
        node.do("(sleep 1; systemctl reboot) >/dev/null 2>&1 &")
    for node in nodes:
        wait_for(f"{node} has shut down", lambda down=node: not down.is_on())
        node.power_off()
    boot(*nodes)
    pair_after = settle()
    for node in nodes:
        require("Online Verify" not in node.do("dmesg"), f"{node} has not stopped DRBD cleanly")
    return pair_after


@scenario
def reboots():
    primary, standby = initialize(WITH_DRBD.replace(DISK, "/dev/vdb"), "systemd")
    require(reboot(standby)[0] is primary, "a reboot of the standby has moved the resource")
    require(reboot(primary)[0] is standby, "a reboot of the primary has not moved the resource")
    reboot(a, b)


def prepare_ssh():
    """Boots two hosts with systemd, on which root of a can log in."""
    fresh("systemd")
    key = a.do("ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519 && cat /root/.ssh/id_ed25519.pub")
    for node in a, b:
        node.write("/root/.ssh/authorized_keys", key)
        node.do("mkdir -p /srv/files && systemctl start ssh")
    a.do("ssh-keyscan -t ed25519 -T 60 192.0.2.1 192.0.2.2 a b >/root/.ssh/known_hosts")


@scenario
def token_deployed():
    """This needs no DRBD, but it is the quickest pair of hosts with systemd and ssh."""
    prepare_ssh()
    a.write("/etc/hastmon/token", "only-for-tests")
    for node in a, b:
        node.write("/root/move", '#!/bin/sh\ngrep -q only-for-tests "$HASTMON_TOKEN_FILE" || exit 77\necho "$HASTMON_NODE"')
        node.do("chmod 755 /root/move")
    options = "--fence /usr/local/sbin/power-switch --process '/bin/sleep 999' --route '/root/move web token_file=/etc/hastmon/token'"
    output = a.do(f"hastmonctl setup --deploy --yes a=192.0.2.1 b=192.0.2.2 {options}")
    say(output)
    require("only-for-tests" not in output, "the token is shown")
    require(b.do("stat -c %a /etc/hastmon/token && cat /etc/hastmon/token").split() == ["600", "only-for-tests"], "b has not got the token")


@scenario
def two_hosts_deployed_with_fencing():
    prepare_ssh()
    options = f"--resource files --drbd '/dev/vdb protected=on' --mount /srv/files --process /usr/local/bin/writer --address {FLOATING}/24"
    code, output = a.run(f"hastmonctl setup --deploy --yes a=192.0.2.1 b=192.0.2.2 --fence /usr/local/sbin/power-switch {options}")
    say(output)
    require(code == 75 and "hastmonctl replica init files" in output, "setup does not name the next step")
    a.do(INIT + " && sync")
    b.do("sync")
    primary, standby = settle()
    primary.isolate()
    wait_for("one node is fenced", lambda: not (a.is_on() and b.is_on()))
    fenced, survivor = (standby, primary) if primary.is_on() else (primary, standby)
    fenced.power_off()
    primary.rejoin()
    wait_until_alone(survivor)
    fenced.power_on()
    primary, standby = settle()
    primary.power_off()
    wait_for_writes(standby)
    primary.power_on()
    settle()


@scenario
def lvm_on_top():
    script, lines = guide.blocks("LVM on top")
    fresh()
    for node in a, b:
        node.write("/etc/hastmon/lvm", script)
        node.write("/etc/lvm/lvmlocal.conf", 'devices { global_filter = ["a|^/dev/drbd|", "r|.*|"] }\nactivation { udev_sync = 0 udev_rules = 0 }')
        node.do("mkdir -p /srv/files && chmod 755 /etc/hastmon/lvm && sync")
    bare = f'{configuration().split("resource")[0]}resource files {{\n    drbd {DISK} protected=on\n}}'
    start_hastmon(bare)
    wait_until_init_is_offered()
    a.do(INIT)
    primary, _ = wait_until_in_sync()
    primary.do("vgcreate files /dev/drbd0 && lvcreate --yes -l 100%FREE -n data files && mkfs.ext4 -q /dev/files/data && vgchange --activate n files")
    primary.write("/etc/hastmon/hastmon.conf", configuration(lines.replace("/dev/vdb", DISK)))
    say(primary.do("hastmonctl apply --yes --at-once"))
    switch_over()
    isolate_primary(*settle())


def wait_until_checks_are_rare():
    """A new address needs a check at each heartbeat for a minute. After that, ext4 needs one every 5 s."""
    # The page faults of a worker's children rise with each hook that ends.
    sample = "time.sleep(0.5) or open(sys.argv[1]).read().rsplit(')')[-1].split()[8]"
    count = f"import sys, time; print(len(set({sample} for _ in range(40))) - 1)"
    command = f"python3 -ISc \"{count}\" /proc/$(pgrep -of '^hastmon: files ')/stat"
    for node in a, b:
        wait_for(f"{node} runs at most 5 hooks in 20 s", lambda node=node: int(node.do(command)) <= 5)


@scenario
def link_cut_while_idle():
    primary, _ = pair()
    wait_until_checks_are_rare()
    cut_drbd_link()
    wait_until_alone(primary)
    heal_drbd_link()
    switch_over()


def time_failovers(title, wait_until_ready):
    seconds = []
    for _ in range(3):
        primary = wait_until_ready()
        began = time.monotonic()
        primary.power_off()
        seconds.append(wait_for_writes(other(primary)).time - began)
        boot(primary)
    say(f"FIGURE: power loss to first write {title}: median {statistics.median(seconds):.1f} s of", *(f"{each:.1f}" for each in seconds))


@scenario
def figure_failover_with_drbd():
    time_failovers("with DRBD", lambda: pair()[0])
    settle()


@scenario
def figure_failover_without_drbd():
    def ready():
        wait_for("hastmon is ready for a failover", lambda: all(node.run("hastmonctl status --probe")[0] == 0 for node in (a, b)))
        return wait_for_writes().node

    fresh()
    for node in a, b:
        node.do(f"mkfs.ext4 -q {DISK}")
    start(f"filesystem {DISK} /srv/files ext4")
    time_failovers("without DRBD", ready)


@scenario
def figure_resync_rate():
    def rate(title, load):
        primary, standby = pair()
        primary.do(f"({load}) >/dev/null 2>&1 & echo $! >/run/load")
        standby.do("dmesg --clear && hastmonctl replica rebuild --yes files")
        done = wait_for("the disk is copied", lambda: re.search(r"Resync done \(total (\d+) sec.*?(\d+) K/sec", standby.do("dmesg")))
        primary.do("kill $(cat /run/load); pkill -x dd; sleep 1; rm -f /srv/files/ballast")
        say(f"FIGURE: resynchronization {title}: {done[2]} kB/s, in {done[1]} s")

    rate("beside the client alone", "sleep 600")
    rate("under steady writes", "for _ in $(seq 600); do dd if=/dev/zero of=/srv/files/ballast bs=64k count=256 oflag=direct,dsync; done")
    settle()


@scenario
def figure_throughput():
    def measure(title, node):
        # Each run spans several heartbeats.
        for size, count, passes in (1024, 32, 6), (4, 400, 1):
            command = f"for _ in $(seq {passes}); do dd if=/dev/zero of=/srv/files/ballast bs={size}k count={count} oflag=direct,dsync; done"
            rates = []
            for _ in range(5):
                seconds = sum(map(float, re.findall(r"copied, ([0-9.]+) s", node.do(command))))
                rates.append(round(size * count * passes / seconds))
            say(f"FIGURE: synced writes of {size} kB {title}: {statistics.median(rates)} kB/s, the median of {rates}")

    def processor_time(node):
        """The seconds that each of hastmon's processes has used, together with the programs that it ran."""
        lines = node.do("for pid in $(pgrep hastmon); do echo $(tr '\\0' ' ' </proc/$pid/cmdline) @ $(cut -d' ' -f14-17 /proc/$pid/stat); done")
        return {name: sum(map(int, ticks.split())) / 100 for name, ticks in re.findall(r"(.+) @ ([\d ]+)", lines)}

    primary, standby = pair()
    shared.clear()
    # The writer would compete in the first measurement only.
    primary.do("pkill -STOP -x writer")
    # A new address needs a check at each heartbeat for a minute.
    time.sleep(60)
    before = {node: processor_time(node) for node in (primary, standby)}
    time.sleep(60)
    for node, earlier in before.items():
        for name, seconds in processor_time(node).items():
            say(f"FIGURE: processor time in 60 s on {node}: {seconds - earlier.get(name, 0):.2f} s for {name}")
    measure("under hastmon", primary)
    primary.do("pkill -CONT -x writer")
    require("ro:Primary" in drbd(primary) and "in sync" in status(primary), "the measurement has caused a failover")

    for node in a, b:
        node.do("mv /etc/hastmon/hastmon.conf /root && sync")
    for node in w, a, b:
        node.process.kill()
    for node in w, a, b:
        node.power_off()
    boot(a, b)
    for node in a, b:
        node.do("modprobe drbd && drbdadm up hastmon0")
    wait_for("DRBD is in sync", lambda: re.search(IN_SYNC, drbd(primary)))
    primary.do("drbdadm primary hastmon0 && mount /dev/drbd0 /srv/files")
    measure("with DRBD alone", primary)
    require(re.search(IN_SYNC, drbd(standby)), "DRBD has lost its connection during the measurement")


@scenario
def detach():
    primary, standby = initialize(WITH_DRBD.replace(DISK, "/dev/vdb"), "systemd")
    writer = wait_for_writes(primary).record[:8]
    say(primary.do("hastmonctl detach --yes files"))
    standby.power_off()
    primary.do("systemctl stop hastmon")
    require(wait_for_writes(primary).record[:8] == writer, "the writer was restarted")
    primary.do("sync")
    primary.power_off()
    boot(a, b)
    wait_for_writes(primary)
    require_no_start(standby)
    say(primary.do("hastmonctl detach --undo files"))
    require(settle()[0] is primary, "the resource has moved")
    require("resource-and-stonith" in primary.do("drbdsetup show all"), "the fencing policy is not back")
    switch_over()


scenario(guide.guide_nfs)
scenario(guide.guide_mariadb)
scenario(stack.guide_compose)


@scenario
def written_blocks():
    hints.run()
