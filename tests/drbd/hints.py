"""Large files of a `directory` line on the devices of LVM, which only a guest's kernel offers. No DRBD is involved."""

from rig import a, b, fresh, require, say, start_hastmon, wait_for

SLICE = 128 << 11  # sectors
SEGMENT = 2048
HINTED = "only the written blocks are read"
# Each write spans several segments, stripes or chunks, so the device mapper splits it.
WRITE = "dd if=/dev/urandom of={file} bs=260k count=1 seek={place} conv=notrunc {flag}"


def tables() -> dict[str, str]:
    """The tables that LVM loads for a volume in scattered segments, a striped, a thin and an encrypted one."""
    segments = [f"{at} {SEGMENT} linear /dev/mapper/data {SLICE - SEGMENT - at}" for at in range(0, SLICE, SEGMENT)]
    return {
        "linear": "\n".join(segments),
        "striped": f"0 {SLICE} striped 2 128 /dev/mapper/data {SLICE} /dev/mapper/data {SLICE * 3 // 2}",
        "thin": f"0 {SLICE} thin /dev/mapper/pool 0",
        "crypt": f"0 {SLICE} crypt aes-cbc-plain64 {'5a' * 16} 0 /dev/mapper/data {3 * SLICE}",
    }


def create(name: str, table: str) -> None:
    a.do(f"echo '{table}' | DM_DISABLE_UDEV=1 dmsetup create {name}")


def rewrite(files: list[str], first: int) -> None:
    """Changes the files, and requires that they are equal in the standby's next moment."""
    for file in files:
        places = enumerate(["oflag=direct", "", "oflag=direct"] * 2, first)
        a.do(" && ".join(WRITE.format(file=file, place=number * 7 % 60, flag=flag) for number, flag in places))
    a.do(f"touch /srv/linear/round-{first}")
    wait_for("the next moment has arrived", lambda: b.run(f"test -e /srv/linear/round-{first}")[0] == 0)
    sums = [node.do(f"cksum {' '.join(files)}") for node in (a, b)]
    require(sums[0] == sums[1], f"the files differ: {sums}")


def run() -> None:
    fresh(disk_mb=600)
    a.do("modprobe -a dm-thin-pool dm-crypt cbc aes_generic")
    create("pool-data", f"0 {SLICE} linear /dev/mapper/data {2 * SLICE}")
    create("pool-meta", f"0 16384 linear /dev/mapper/data {4 * SLICE}")
    create("pool", f"0 {SLICE} thin-pool /dev/mapper/pool-meta /dev/mapper/pool-data 128 0")
    a.do("dmsetup message pool 0 'create_thin 0'")
    for name, table in tables().items():
        create(name, table)
        a.do(f"mkfs.ext4 -q -b 4096 /dev/mapper/{name} && mkdir /srv/{name} && mount /dev/mapper/{name} /srv/{name}")
        a.do(f"rmdir /srv/{name}/lost+found && dd if=/dev/zero of=/srv/{name}/store bs=1M count=16")
    files, lines = [f"/srv/{name}/store" for name in tables()], "".join(f"directory /srv/{name}\n" for name in tables())
    nodes = 'secret "only for the guests of this test"\nnode a 192.0.2.1\nnode b 192.0.2.2\nwitness w 192.0.2.3'
    start_hastmon(f"{nodes}\nheartbeat_interval 3\nresource files {{\n{lines}process /bin/sleep 9999\n}}")
    wait_for("the first copy is complete", lambda: a.run("hastmonctl cluster")[1].startswith("OK"))
    for first in range(0, 60, 10):
        rewrite(files, first)
        wait_for("hints are in use", lambda: HINTED in a.do("hastmonctl status"))
    say(a.do("hastmonctl status"))
    a.do("cd /srv/linear && touch journaled && chattr +j journaled && dd if=/dev/zero of=journaled bs=1M count=16")
    rewrite(["/srv/linear/journaled"], 60)
    rewrite(["/srv/linear/journaled"], 70)
    wait_for("the file is read whole", lambda: "ext4 writes its data to the journal first" in a.do("hastmonctl status"))
