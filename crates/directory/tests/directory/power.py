"""power.py SEED MOUNT...: waits until a standby writes its redo record, and soon afterwards drops all that is not synced."""

import fcntl
import os
import random
import struct
import sys
import time

EXT4_IOC_SHUTDOWN = 0x8004587D
WITHOUT_FLUSHING = struct.pack("I", 2)

random.seed(sys.argv[1])
disks = [os.open(mount, os.O_RDONLY) for mount in sys.argv[2:]]
random.shuffle(disks)
before, until = os.stat("b.state/redo").st_mtime_ns, time.monotonic() + 10
while os.stat("b.state/redo").st_mtime_ns == before and time.monotonic() < until:
    time.sleep(0.0002)
time.sleep(random.random() ** 2 / 50)
for disk in disks:
    fcntl.ioctl(disk, EXT4_IOC_SHUTDOWN, WITHOUT_FLUSHING)
