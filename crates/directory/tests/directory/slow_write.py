"""slow_write.py NAME: writes to a/db/NAME with libaio, so slowly that the data lands seconds after the file's time has
changed. Then writes a checkpoint to a/db/ib_logfile0, and keeps the first file open until there is a file `stop`."""

import ctypes
import mmap
import os
import platform
import struct
import sys
import time
from pathlib import Path

SIZE, SECONDS = 256 << 10, 8
IO_SETUP, IO_SUBMIT, IO_GETEVENTS = (206, 209, 208) if platform.machine() == "x86_64" else (0, 2, 4)
IOCB_CMD_PWRITE = 1


def call(*arguments):
    return ctypes.CDLL(None).syscall(*(ctypes.c_long(it) if isinstance(it, int) else it for it in arguments))


descriptor, context, pages = os.open(f"a/db/{sys.argv[1]}", os.O_RDWR | os.O_DIRECT), ctypes.c_long(), mmap.mmap(-1, SIZE)
address, disk = ctypes.addressof(ctypes.c_char.from_buffer(pages)), os.fstat(descriptor).st_dev
device, top = f"{os.major(disk)}:{os.minor(disk)}", Path("/sys/fs/cgroup/blkio")
limit = "blkio.throttle.write_bps_device", f"{device} {SIZE // SECONDS}"
if not top.exists():
    top, limit = top.parent, ("io.max", f"{device} wbps={SIZE // SECONDS}")
    (top / "cgroup.subtree_control").write_text("+io")
group = top / f"hastmon-slow-{os.minor(disk)}"
group.mkdir(exist_ok=True)
try:
    (group / limit[0]).write_text(limit[1])
    (group / "cgroup.procs").write_text("0")
    request = ctypes.c_char_p(struct.pack("QIIHhIQQq16x", 0, 0, 0, IOCB_CMD_PWRITE, 0, descriptor, address, SIZE, 0))
    assert call(IO_SETUP, 1, ctypes.byref(context)) == 0
    began = time.monotonic()
    assert call(IO_SUBMIT, context, 1, ctypes.byref(request)) == 1
    assert call(IO_GETEVENTS, context, 1, 1, ctypes.create_string_buffer(32), None) == 1
    assert time.monotonic() > began + SECONDS / 2, "the write was not slow"
finally:
    (top / "cgroup.procs").write_text("0")
    group.rmdir()
Path("a/db/ib_logfile0").write_text("checkpoint")
while not Path("stop").exists():
    time.sleep(0.05)
