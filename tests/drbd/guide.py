"""Runs the examples of docs/drbd.md under systemd, with the conventions of tests/booted/pages.sh.

An example is a section of the page. Its block that begins with `resource` stands for `setup --deploy`: it is put on all hosts, and hastmon is started.
Clients write while the plug is pulled. The guests have no terminal, so `--yes` takes the place of an answer.
"""

import re
import shlex
import subprocess

import rig
from checks import (
    require_all_writes,
    require_one_at_a_time,
    wait_for_writes,
    wait_until_in_sync,
)
from rig import HERE, a, b, c, d, fresh, require, say, start_hastmon, wait_for

PAGE = HERE / "../../docs/drbd.md"
NODES = """secret "only for the guests of this test"
remote_apply on
apply_key 391a89430ae77be687dabbc691bd14d453ea7937f8b74ecd36ab47619ec5ba55
node a 192.0.2.1
node b 192.0.2.2
witness w 192.0.2.3
"""
COMMAND_LIMIT = 600  # seconds: creating a database takes minutes under emulation
READ_ONLY = r"hastmonctl (cluster|status|explain|check)|mariadb-admin .* ping|systemctl is-active"


def fits(shown, output):
    return subprocess.run(["bash", "-c", '. "$0"; fits "$1" "$2"', HERE / "../booted/pages.sh", shown, output], check=False).returncode == 0


def type_in(node, command, shown):
    shown, questions = re.subn(r"^Type yes to .*\n> yes\n", "", shown, flags=re.MULTILINE)
    if questions:
        command += " --yes"
    say(f"{node}# {command}")
    code, output = None, ""

    def succeeds():
        nonlocal code, output
        code, output = node.run(f"cd; {command}", COMMAND_LIMIT)
        return code == 0 and (not shown or fits(shown, output))

    try:
        require(wait_for("the output is as on the page", succeeds) if re.match(READ_ONLY, command) else succeeds(), "the page is wrong")
    finally:
        say(f"exit code {code}\n{output}".rstrip())


def edit(block):
    say(block)
    path, names, changes = re.fullmatch(r"# (/\S+), on (.+?)\n(.*)", block, re.DOTALL).groups()
    script = (HERE / "../lib/edit").read_text()
    for name in names.split(" and "):
        getattr(rig, name).do(f"printf %s {shlex.quote(changes)} | sh -c {shlex.quote(script)} edit {path}")


def blocks_in(text):
    return re.findall(r"^```(\w*)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def section_of(heading):
    return PAGE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]


def blocks(heading):
    return [block for _, block in blocks_in(section_of(heading))]


def follow(text, before_power_loss=lambda: None):
    for kind, block in blocks_in(text):
        if kind == "diff":
            edit(block)
        elif block.startswith("resource "):
            start_hastmon(NODES + block)
        elif match := re.match(r"# (/\S+), on a and b\n", block):
            for node in a, b:
                node.write(match[1], block)
                node.do(f"chmod 644 {match[1]}")
        else:
            require(kind == "console", f"the test has no use for this block:\n{block}")
            for step in re.split(r"^(?=[abcw]# |\()", block, flags=re.MULTILINE)[1:]:
                line, _, shown = step.partition("\n")
                if line == "(pull the plug of a)":
                    before_power_loss()
                    a.power_off()
                elif line == "(switch a on again)":
                    a.power_on()
                else:
                    require(line[1:3] == "# ", f"neither a command nor a known action: {line}")
                    type_in(getattr(rig, line[0]), line[3:], shown)


def guide_nfs():
    def start_writer():
        # A hard mount must hide the failover, and the writer ends at its first error.
        c.do("writer /mnt >/dev/console 2>&1 &")
        wait_for_writes(c)

    fresh("systemd")
    c.power_on()
    follow(section_of("An NFS server"), start_writer)
    wait_for_writes(c)
    primary, standby = wait_until_in_sync()
    require_all_writes(primary, "cat /srv/files/export/*.log")

    say("the primary is isolated with a client that uses the node's own address, which no failover removes")
    d.power_on()
    d.do(f"mount -t nfs4 -o hard 192.0.2.{primary.number}:/ /mnt && {{ writer /mnt >/dev/console 2>&1 & }}")
    wait_for_writes(d)
    d.isolate()
    primary.isolate()
    wait_for(f"{standby} serves", lambda: standby.run("systemctl is-active nfs-server")[0] == 0)
    wait_for_writes(c)
    wait_for(f"{primary} has unmounted the disk", lambda: "/dev/drbd0" not in primary.do("cat /proc/mounts"))
    d.rejoin()
    primary.rejoin()
    primary, _ = wait_until_in_sync()
    wait_for_writes(c)
    require_all_writes(primary, "cat /srv/files/export/*.log")
    require_one_at_a_time()


def guide_mariadb():
    client = "mariadb -h 192.0.2.12 -u shop -pexample shop --skip-column-names"

    def start_writer(name="11111111"):
        c.do(f"{client} -e 'CREATE TABLE IF NOT EXISTS written (record CHAR(15) PRIMARY KEY)'")
        # The client ends at the first error, so each acknowledgement follows a commit.
        statements = f"INSERT INTO written VALUES ('{name}-$n'); SELECT 'ack {name}-$n'; DO SLEEP(0.1);"
        c.do(f'for n in $(seq -w 100000 109999); do echo "{statements}"; done | {client} --unbuffered >/dev/ttyS1 2>/dev/console &')
        wait_for_writes(c, count=50)

    fresh("systemd", disk_mb=256)
    c.power_on()
    follow(section_of("MariaDB"), start_writer)
    start_writer("22222222")
    wait_until_in_sync()
    require_all_writes(c, f"{client} -e 'SELECT record FROM written'")
    require_one_at_a_time()
