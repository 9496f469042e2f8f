"""The hosts of tests/drbd/run, their network, and the record of what they have acknowledged.

The guests a and b hold the data, and c and d are clients. The witness w runs on this host, in namespaces of its own.
"""

import hashlib
import itertools
import os
import queue
import re
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections import namedtuple
from datetime import datetime
from pathlib import Path

HERE = Path(__file__).resolve().parent
WORK = Path(os.environ["HASTMON_DRBD"]).resolve()
IMAGE = Path(os.environ["HASTMON_DRBD_IMAGE"]).resolve()
PATIENCE = 180  # seconds: the limit of each wait, generous because the guests are emulated
FLOATING = "192.0.2.12"
DRBD_PORT = 7788

Ack = namedtuple("Ack", "time node record")
acks = []
address_changes = []  # (time, node, whether it has the floating address)
shared = {}  # what the scenarios remember; it is here because `--do` reads their module anew


class Failure(Exception):
    pass


def require(condition, message):
    if not condition:
        raise Failure(message)


def log(source, text):
    with open(WORK / "log", "a") as file:
        file.write(f"{datetime.now():%T.%f}"[:-3] + f" {source}| {text}\n")


def say(*words):
    text = " ".join(words)
    log("rig", text)
    print(f"{datetime.now():%T} {text}")


def wait_for(what, condition, pause=1.0):
    log("rig", f"waiting until {what}")
    end = time.monotonic() + PATIENCE
    while True:
        began = time.monotonic()
        if result := condition():
            return result
        require(time.monotonic() < end, f"waited {PATIENCE} s in vain until {what}")
        # Polling must leave a slow guest at least half of its time.
        time.sleep(max(pause, time.monotonic() - began))


def host(command):
    subprocess.run(["sh", "-ec", command], check=True, cwd=WORK)


def tsc_khz():
    """The rate of this host's time stamp counter, which the guests read too. On amd64, BogoMIPS is twice that rate in MHz."""
    bogomips = re.search(r"^bogomips\s*: (\S+)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)[1]
    return round(float(bogomips) * 500)


def read_lines(stream, handle):
    def pump():
        with stream:
            try:
                for line in stream:
                    if line.endswith(b"\n"):
                        handle(line.decode(errors="replace").rstrip("\r\n"))
            except ConnectionResetError:
                pass  # a power loss

    thread = threading.Thread(target=pump, daemon=True)
    thread.start()
    return thread


class Node:
    def __init__(self, name, number):
        self.name, self.number, self.process, self.readers = name, number, None, []

    def __repr__(self):
        return self.name

    def is_on(self):
        return self.process is not None and self.process.poll() is None

    def power_off(self):
        if self.process:
            self.process.kill()
            self.process.wait()
            for reader in self.readers:
                reader.join()
            self.process = None
            address_changes.append((time.monotonic(), self, False))
            say(f"{self} is off")

    def do(self, command):
        """Returns the output of a command that must succeed."""
        code, output = self.run(command)
        require(code == 0, f"{self}# {command}\n{output}\nexit code {code}")
        return output

    def write(self, path, text):
        self.do(f"mkdir -p {Path(path).parent} && umask 077 && cat >{path} <<'END_OF_FILE' && sync {path} {Path(path).parent}\n{text}\nEND_OF_FILE")


class Guest(Node):
    def create(self, mode="tiny", disk_mb=96):
        """Gives the guest a new system and a blank data disk."""
        self.power_off()
        self.mode = mode
        host(f"qemu-img create -q -f qcow2 -F raw -b '{IMAGE}/root.img' {self}.root")
        self.replace_disk(disk_mb)

    def replace_disk(self, disk_mb=96):
        with open(WORK / f"{self}.disk", "wb") as disk:
            disk.truncate(disk_mb << 20)

    def checksum(self, without_metadata=False):
        data = (WORK / f"{self}.disk").read_bytes()
        return hashlib.sha256(data[: -(1 << 20)] if without_metadata else data).hexdigest()

    def snapshot(self):
        """Copies the system and the data disk at one instant, as a hypervisor does."""
        self.process.send_signal(signal.SIGSTOP)
        host(f"for image in root disk; do cp {self}.$image {self}.$image.snapshot; done")
        self.process.send_signal(signal.SIGCONT)
        say(f"{self} has a snapshot")

    def restore(self, *images):
        self.power_off()
        host("".join(f"mv {self}.{image}.snapshot {self}.{image}\n" for image in images))
        say(f"{self} is restored: {' and '.join(images)}")

    def power_on(self, wait=True):
        require(not self.is_on(), f"{self} is on already")
        say(f"{self} boots")
        self.replies, self.numbers = {"boot": queue.Queue()}, itertools.count()
        ours, theirs = zip(*(socket.socketpair() for _ in range(3)))
        kernel = "console=ttyS0 quiet panic=-1 no_timer_check mitigations=off cryptomgr.notests net.ifnames=0 ipv6.disable=1 audit=0 apparmor=0"
        kernel += " init_on_alloc=0 acpi=noirq rodata=off tsc=reliable systemd.show_status=0 systemd.journald.forward_to_console=1"
        # A guest that measures this rate on a busy machine can get a clock that runs ten times too fast.
        kernel += f" tsc_early_khz={tsc_khz()}"
        # With random addresses, the emulator would translate each program anew whenever it starts.
        kernel += f" norandmaps mode={self.mode} name={self} address=192.0.2.{self.number}"
        options = f"""-accel tcg -m 512 -nodefaults -display none -no-reboot
            -chardev socket,id=console,fd={theirs[0].fileno()} -serial chardev:console
            -chardev socket,id=events,fd={theirs[1].fileno()} -serial chardev:events
            -chardev socket,id=agent,fd={theirs[2].fileno()} -device virtio-serial-pci,max_ports=2 -device virtserialport,chardev=agent
            -drive file={self}.root,format=qcow2,if=virtio,cache=unsafe -drive file={self}.disk,format=raw,if=virtio,cache=unsafe
            -drive file=programs.img,format=raw,if=virtio,readonly=on -device virtio-rng-pci
            -netdev tap,id=link,ifname=tap-{self},script=no,downscript=no
            -device virtio-net-pci,netdev=link,romfile=,mac=52:54:00:00:00:0{self.number}""".split()
        options += f"-netdev tap,id=back,ifname=back-{self},script=no,downscript=no".split()
        options += ["-device", f"virtio-net-pci,netdev=back,romfile=,mac=52:54:00:00:01:0{self.number}"]
        options += ["-kernel", IMAGE / "vmlinux", "-initrd", IMAGE / "initrd", "-append", kernel]
        # Linux shares the processors fairly between process sessions, so each guest gets its own.
        files = [end.fileno() for end in theirs]
        self.process = subprocess.Popen(["qemu-system-x86_64", *options], cwd=WORK, stdin=subprocess.DEVNULL, pass_fds=files, start_new_session=True)
        for end in theirs:
            end.close()
        self.port = ours[2]
        handlers = (lambda line: log(self, line), self.on_event, self.on_reply)
        self.readers = [read_lines(end.makefile("rb"), handle) for end, handle in zip(ours, handlers)]
        if wait:
            self.wait_for_boot()

    def wait_for_boot(self):
        self.reply("boot", "the boot", PATIENCE)
        if self.mode == "systemd":
            wait_for(f"systemd runs on {self}", lambda: re.search("^(running|degraded)", self.run("systemctl is-system-running --wait")[1]))

    def on_event(self, line):
        if match := re.fullmatch(r"ack (\w{8}-\d{6})", line):
            acks.append(Ack(time.monotonic(), self, match[1]))
        elif match := re.fullmatch(r"fence ([ab])", line):
            say(f"{self} fences {match[1]}")
            if victim := {"a": a, "b": b}[match[1]].process:
                victim.kill()
        elif f" {FLOATING}/" in line:
            log(self, f"address: {line}")
            address_changes.append((time.monotonic(), self, not line.startswith("Deleted")))

    def on_reply(self, line):
        number, code, output = line.split(" ")
        self.replies[number].put((int(code), bytes.fromhex(output).decode(errors="replace").rstrip()))

    def reply(self, number, command, seconds):
        for _ in range(seconds):
            require(self.is_on(), f"{self} is off: {command}")
            try:
                return self.replies[number].get(timeout=1)
            except queue.Empty:
                continue
        raise Failure(f"{self} does not answer in {seconds} s: {command}")

    def run(self, command, seconds=PATIENCE):
        """Returns the exit code and the output."""
        require(self.is_on(), f"{self} is off: {command}")
        number = str(next(self.numbers))
        self.replies[number] = queue.Queue()
        self.port.sendall(f"{number} {command.encode().hex()}\n".encode())
        return self.reply(number, command, seconds)

    def disk(self, action):
        """See guest/sbin/disk."""
        self.do(f"disk {action}")
        say(f"disk of {self}: {action}")

    def isolate(self):
        """The link stays up. All isolated guests can reach each other."""
        host(f"ip link set tap-{self} master island")
        say(f"{self} is isolated")

    def rejoin(self):
        host(f"ip link set tap-{self} master lan")
        say(f"{self} is connected again")


class Witness(Node):
    # /etc/hastmon may not exist on this host, so /etc is covered with an overlay.
    ENTER = """hostname w
        mount -n -t overlay -o lowerdir=/etc,upperdir=w/etc,workdir=w/work none /etc
        mount -n --bind w/lib /var/lib
        for directory in /run /var/log; do mount -n -t tmpfs -o mode=755 none $directory; done
        exec programs/sbin/hastmon --foreground"""

    def create(self):
        self.power_off()
        host("rm -rf w; mkdir -p w/etc/hastmon w/work w/lib")

    def write(self, path, text):
        file = WORK / f"w{path}"
        file.touch(0o600)
        file.write_text(text + "\n")

    def power_on(self):
        require(not self.is_on(), "w is on already")
        say("w starts")
        command = ["unshare", "--mount", "--uts", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", self.ENTER]
        self.process = subprocess.Popen(command, cwd=WORK, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.readers = [read_lines(self.process.stdout, lambda line: log(self, line))]

    def run(self, command, seconds=PATIENCE):
        require(self.is_on(), f"w is off: {command}")
        pid = self.process.pid
        enter = ["nsenter", f"--target={pid}", "--mount", "--uts", f"--pid=/proc/{pid}/ns/pid_for_children"]
        command = f"PATH='{WORK}/programs/sbin':$PATH; exec 2>&1; {command}"
        done = subprocess.run([*enter, "sh", "-c", command], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, timeout=seconds, check=False)
        return done.returncode, done.stdout.rstrip()


a, b, w, c, d = Guest("a", 1), Guest("b", 2), Witness("w", 3), Guest("c", 4), Guest("d", 5)
GUESTS = a, b, c, d


def make_network():
    host("ip link set lo up; ip link add island up type bridge; ip link add lan address 52:54:00:00:00:03 up type bridge")
    host("ip address add 192.0.2.3/24 dev lan")
    host("ip link add back address 52:54:00:00:01:03 up type bridge; ip address add 198.51.100.3/24 dev back")
    host("nft 'add table bridge rig; add chain bridge rig cut { type filter hook forward priority 0; }'")
    for guest in GUESTS:
        host(f"ip tuntap add tap-{guest} mode tap; ip link set tap-{guest} master lan up")
        host(f"ip tuntap add back-{guest} mode tap; ip link set back-{guest} master back up")


def cut_drbd_link():
    host("".join(f"nft add rule bridge rig cut tcp {end} {DRBD_PORT} drop\n" for end in ("sport", "dport")))
    say("DRBD's link is cut")


def heal_drbd_link():
    host("nft flush chain bridge rig cut")
    say("DRBD's link works")


def throttle_drbd_link(target):
    """Limits DRBD's traffic to the guest to 2 MB/s. The queue is short, so that DRBD's pings still arrive in time."""
    tap = f"dev tap-{target}"
    host(f"tc qdisc add {tap} root handle 1: htb; tc class add {tap} parent 1: classid 1:1 htb rate 16mbit quantum 1514")
    host(f"tc qdisc add {tap} parent 1:1 bfifo limit 200000")
    for end in "sport", "dport":
        host(f"tc filter add {tap} parent 1: protocol ip u32 match ip {end} {DRBD_PORT} 0xffff flowid 1:1")


def end_throttle(target):
    host(f"if tc qdisc show dev tap-{target} | grep -q htb; then tc qdisc del dev tap-{target} root; fi")


def install(extra=None):
    """Makes the guests' /usr/local from guest/, HASTMON_BIN and the directory `extra`. A running host sees it after its next power loss."""
    programs = WORK / "programs"
    shutil.rmtree(programs, ignore_errors=True)
    shutil.copytree(HERE / "guest", programs)
    shutil.copytree(HERE / "../../packaging/systemd", programs / "lib/systemd/system")
    if extra:
        host(f"cp -al '{extra}/.' programs")
    for name in "hastmon", "hastmonctl":
        subprocess.run(["strip", "-o", programs / "sbin" / name, Path(os.environ["HASTMON_BIN"]) / name], check=True)
    host("rm -f programs.img; mke2fs -q -t ext4 -O ^has_journal -d programs programs.img 768M >/dev/null")


def boot(*guests):
    for guest in guests:
        guest.power_on(wait=False)
    for guest in guests:
        guest.wait_for_boot()


def fresh(mode="tiny", disk_mb=96, extra=None):
    """Forgets everything, and boots a and b with blank disks and without a configuration."""
    for node in *GUESTS, w:
        node.power_off()
    for record in acks, address_changes, shared:
        record.clear()
    host("nft flush chain bridge rig cut")
    for guest in GUESTS:
        host(f"ip link set tap-{guest} master lan")
        end_throttle(guest)
        guest.create(mode if guest in (a, b) else "tiny", disk_mb)
    w.create()
    install(extra)
    boot(a, b)


def start_hastmon(configuration):
    for node in a, b, w:
        node.write("/etc/hastmon/hastmon.conf", os.environ.get("HASTMON_DRBD_SETTINGS", "") + "\n" + configuration)
        node.write("/etc/hastmon/apply.key", "one\n")
    w.power_on()
    for guest in a, b:
        guest.do("systemctl enable --now hastmon && sync" if guest.mode == "systemd" else "start-hastmon")


def report():
    """Describes each host that is on."""
    ours = ["hastmonctl status", "hastmonctl explain $(awk '/^resource/ { print $2 }' /etc/hastmon/hastmon.conf)"]
    processes = "ps -eo pid,stat,wchan:20,args | grep -v ' [SI][<N]* .*]$'"  # without idle kernel threads
    system = ["cat /proc/drbd", "grep drbd /proc/mounts", "ip -4 -brief address", processes, "dmesg | tail -n 20"]
    lines = []
    for node, commands in (a, ours + system), (b, ours + system), (w, ours):
        for command in commands if node.is_on() else []:
            try:
                lines.append(f"{node}# {command}\n{node.run(command, 20)[1]}")
            except (Failure, subprocess.TimeoutExpired) as error:
                lines.append(str(error))
    return "\n".join(lines)
