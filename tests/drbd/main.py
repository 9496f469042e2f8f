"""Runs the scenarios, and serves the commands that control running guests. tests/drbd/run calls it, and describes the options."""

import contextlib
import fcntl
import importlib
import io
import json
import os
import signal
import socket
import sys
import time
import traceback

import checks
import guide
import rig
import scenarios
import stack

SOCKET = str(rig.WORK / "control")
IDLE_LIMIT = 3600  # seconds after which forgotten guests end


def run(name):
    rig.say(f"== {name}")
    began = time.monotonic()
    try:
        scenarios.ALL[name]()
    except Exception:  # noqa: BLE001 - Any error fails this scenario only.
        rig.say(f"FAILED: {name}\n{traceback.format_exc()}")
        (rig.WORK / f"{name}.report").write_text(rig.report() + "\n")
        print(f"The state of the hosts is in {rig.WORK}/{name}.report, and their logs are in {rig.WORK}/log.")
        return False
    rig.say(f"passed: {name}, in {time.monotonic() - began:.0f} s")
    return True


def execute(option, *words):
    if option == "--on":
        code, output = getattr(rig, words[0]).run(" ".join(words[1:]))
        print(output)
        return code
    for module in checks, guide, stack, scenarios:
        importlib.reload(module)
    exec(" ".join(words), {**vars(rig), **vars(checks), **vars(scenarios)})  # noqa: S102 - Only root can reach the socket.
    return 0


def serve():
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(SOCKET)
        server.listen()
        server.settimeout(IDLE_LIMIT)
        rig.say("The guests wait for tests/drbd/run --on, --do or --stop.")
        while True:
            with server.accept()[0] as client, contextlib.suppress(ConnectionError):
                request = json.loads(client.makefile().readline())
                if request == ["--stop"]:
                    client.sendall(b"\0" + b"0")
                    return
                with contextlib.redirect_stdout(io.TextIOWrapper(client.makefile("wb", 0), write_through=True)):
                    try:
                        code = execute(*request)
                    except Exception:  # noqa: BLE001 - The guests must survive a mistyped command.
                        print(traceback.format_exc())
                        code = 1
                    print(f"\0{code}", end="")


def ask(request):
    """Prints the server's output as it arrives. Its last line is a null byte and the exit code."""
    with socket.socket(socket.AF_UNIX) as server:
        server.connect(SOCKET)
        server.sendall(json.dumps(request).encode() + b"\n")
        for line in server.makefile():
            if line.startswith("\0") and not line.endswith("\n"):
                return int(line[1:])
            print(line, end="")
    return 1


def main(arguments):
    option = arguments.pop(0) if arguments and arguments[0].startswith("--") else None
    if option in ("--on", "--do", "--stop"):
        return ask([option, *arguments])
    if option == "--list" or not set(arguments) <= set(scenarios.ALL):
        print("The scenarios are:", *scenarios.ALL, sep="\n    ")
        return 0 if option == "--list" else 64

    # Process 1 ignores a signal without a handler.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    rig.WORK.mkdir(0o700, parents=True, exist_ok=True)
    directory = os.open(rig.WORK, os.O_RDONLY | os.O_NOFOLLOW)
    rig.require(os.fstat(directory).st_uid == 0 and not os.fstat(directory).st_mode & 0o077, f"only root may have access to {rig.WORK}")
    try:
        fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit(f"Another run uses {rig.WORK}. End it with tests/drbd/run --stop, or set HASTMON_DRBD.")
    rig.host("rm -f control log ./*.report")
    rig.make_network()

    failed = []
    if option == "--shell":
        rig.fresh()
    else:
        for name in arguments or scenarios.ALL:
            if not run(name):
                failed.append(name)
                if option == "--keep":
                    break
                rig.shared.clear()
        print(f"FAILED: {' '.join(failed)}" if failed else "All scenarios have passed.")
    if option:
        serve()
    return 1 if failed else 0


sys.exit(main(sys.argv[1:]))
