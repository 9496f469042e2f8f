#!/usr/bin/env python3
"""A replicating script for hastmon, together with the small service that it controls: a log of text lines.

    resource log {
        exec /usr/local/libexec/replicated-log.py
        replication sync
    }

A client sends one line to port 7400 of the primary, and gets "ok" once every in-sync copy has it on disk. The service
shows the contract of docs/replicating-scripts.md. It serves one client at a time, and has no encryption.
"""

import fcntl
import hashlib
import hmac
import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Callable

DIRECTORY = Path(os.environ.get("LOG_DIRECTORY", "/var/lib/replicated-log"))
PORT = 7400
# A peer that is silent for this many seconds is lost. The primary sends something four times as often.
TIMEOUT = 2
DATA, COPY, STATE, PASSWORD = (DIRECTORY / name for name in ("data", "copy", "state", "password"))
# The data before the last rebuild.
KEPT = DIRECTORY / "kept"


def store(path: Path, data: bytes, mode: str = "wb") -> None:
    with path.open(mode) as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def set_state(state: str) -> None:
    STATE.with_suffix(".new").write_text(state)
    STATE.with_suffix(".new").replace(STATE)


def reset() -> None:
    """Discards the data. The ID changes first, so that hastmon never takes the remains for the old copy."""
    store(COPY, os.urandom(8).hex().encode())
    if os.environ.get("HASTMON_KEEP") and DATA.exists():
        DATA.replace(KEPT)
    store(DATA, b"")


def digest(data: bytes) -> bytes:
    return hashlib.sha256(data).hexdigest().encode()


# The service


def push(replica: socket.socket, data: bytes) -> bool:
    """Sends data to a replica, and returns whether it has stored it."""
    with suppress(OSError):
        replica.sendall(b"%d\n" % len(data) + data)
        return replica.recv(1) == b"+"
    return False


def admit(peer: socket.socket, request: bytes) -> dict[str, socket.socket]:
    """Brings a replica up to date, if its data is a prefix of ours."""
    _, password, node, size, checksum = request.strip().split(b" ")
    data = DATA.read_bytes()
    if not hmac.compare_digest(password, PASSWORD.read_bytes()):
        return {}
    if digest(data[: int(size)]) != checksum:
        peer.sendall(b"diverged\n")
        return {}
    return {node.decode(): peer} if push(peer, data[int(size) :]) else {}


def serve(listener: socket.socket, resource: str) -> None:
    replicas: dict[str, socket.socket] = {}
    committed = None
    listener.settimeout(TIMEOUT / 4)
    while True:
        line = b""
        with suppress(OSError, ValueError):
            peer, _ = listener.accept()
            peer.settimeout(TIMEOUT)
            request = peer.makefile("rb").readline(4096)
            if request.startswith(b"FOLLOW "):
                replicas.update(admit(peer, request))
            elif request.endswith(b"\n"):
                line = request
        store(DATA, line, "ab")
        replicas = {node: replica for node, replica in replicas.items() if push(replica, line)}
        # The rule of synchronous replication: acknowledge a write only when the voters know exactly which copies have it.
        if replicas != committed:
            failed = subprocess.call(["hastmonctl", "in-sync", resource, os.environ["HASTMON_NODE"], *replicas])
            committed = None if failed else dict(replicas)
        if line:
            with suppress(OSError), peer:
                peer.sendall(b"ok\n" if replicas == committed else b"not confirmed\n")


def receive(host: str) -> None:
    """Copies the primary's data until the connection ends. hastmon then sends `follow` again."""
    with socket.create_connection((host, PORT), TIMEOUT * 4) as primary, primary.makefile("rb") as stream:
        data, node = DATA.read_bytes(), os.environ["HASTMON_NODE"].encode()
        primary.sendall(b"FOLLOW %s %s %d %s\n" % (PASSWORD.read_bytes(), node, len(data), digest(data)))
        while (header := stream.readline()).strip().isdigit():
            data = stream.read(int(header))
            if len(data) < int(header):
                return
            store(DATA, data, "ab")
            set_state("streaming")
            primary.sendall(b"+")
        if header == b"diverged\n":
            set_state("diverged")


# Its processes, "primary" and "replica". Each holds a lock on the file with its process ID.


def runs(name: str) -> bool:
    with (DIRECTORY / name).open("a") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def launch(name: str, work: Callable[[], None]) -> None:
    with (DIRECTORY / name).open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        if os.fork() == 0:
            os.setsid()
            print(os.getpid(), file=file, flush=True)
            with (DIRECTORY / "output").open("a") as output:
                os.dup2(output.fileno(), 1)
                os.dup2(output.fileno(), 2)
            work()
            sys.exit()


def end(name: str) -> None:
    while runs(name):
        with suppress(ValueError, ProcessLookupError):
            os.killpg(int((DIRECTORY / name).read_text()), signal.SIGKILL)
        time.sleep(0.01)


# The events


def state() -> str:
    if runs("primary"):
        return "writable"
    saved = STATE.read_text() if STATE.exists() else "down"
    return "standby" if saved == "streaming" and not runs("replica") else saved


def follow(hosts: list[str]) -> None:
    end("replica")
    store(PASSWORD, os.environ.get("HASTMON_PASSWORD", "").encode())
    rebuild = os.environ.get("HASTMON_REBUILD")
    if not DATA.exists() or rebuild == "requested" or (rebuild == "allowed" and state() == "diverged"):
        reset()
    set_state("standby")
    if hosts:
        launch("replica", lambda: receive(hosts[0]))


def main(event: str, resource: str, *arguments: str) -> int:
    DIRECTORY.mkdir(mode=0o700, exist_ok=True)
    if event == "status":
        return 0 if runs("primary") else 1
    if event == "position":
        print(f"state={state()}")
        if DATA.exists():
            print(f"copy={COPY.read_text()}\noffset={DATA.stat().st_size}")
        if KEPT.exists():
            print(f"kept={KEPT.stat().st_size} {KEPT.absolute()}")
    elif event == "follow":
        follow(list(arguments[1:]))
    elif event == "promote" and not runs("primary"):
        end("replica")
        set_state("standby")
        listener = socket.create_server(("", PORT))
        launch("primary", lambda: serve(listener, resource))
    elif event in ("demote", "kill"):
        end("primary")
    elif event == "stop":
        end("replica")
        set_state("down")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
