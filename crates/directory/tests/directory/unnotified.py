"""unnotified.py mapped|protected|asynchronous FILE: writes the first byte of each input line to the file, without a notification."""

import ctypes
import mmap
import os
import platform
import struct
import sys

BLOCK = 4096
IO_SETUP, IO_SUBMIT, IO_GETEVENTS = (206, 209, 208) if platform.machine() == "x86_64" else (0, 2, 4)
IOCB_CMD_PWRITE = 1

libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p


def call(*arguments):
    return libc.syscall(*(ctypes.c_long(it) if isinstance(it, int) else it for it in arguments))


def mapped(path):
    """Only the mapping keeps the file open."""
    descriptor = os.open(path, os.O_RDWR)
    access = mmap.PROT_READ | mmap.PROT_WRITE
    address = libc.mmap(None, ctypes.c_size_t(BLOCK), access, mmap.MAP_SHARED, descriptor, ctypes.c_long(0))
    os.close(descriptor)
    return lambda byte: ctypes.memmove(address, byte, 1)


def protected(path):
    """The mapping is writable only during a write."""
    descriptor, length = os.open(path, os.O_RDWR), ctypes.c_size_t(BLOCK)
    address = ctypes.c_void_p(libc.mmap(None, length, mmap.PROT_READ, mmap.MAP_SHARED, descriptor, ctypes.c_long(0)))
    os.close(descriptor)

    def write(byte):
        assert libc.mprotect(address, length, mmap.PROT_READ | mmap.PROT_WRITE) == 0
        ctypes.memmove(address, byte, 1)
        assert libc.mprotect(address, length, mmap.PROT_READ) == 0

    return write


def asynchronous(path):
    descriptor, context, page = os.open(path, os.O_RDWR | os.O_DIRECT), ctypes.c_long(), mmap.mmap(-1, BLOCK)
    address = ctypes.addressof(ctypes.c_char.from_buffer(page))
    assert call(IO_SETUP, 1, ctypes.byref(context)) == 0

    def write(byte):
        page[:1] = byte
        request = ctypes.c_char_p(struct.pack("QIIHhIQQq16x", 0, 0, 0, IOCB_CMD_PWRITE, 0, descriptor, address, BLOCK, 0))
        assert call(IO_SUBMIT, context, 1, ctypes.byref(request)) == 1
        assert call(IO_GETEVENTS, context, 1, 1, ctypes.create_string_buffer(32), None) == 1

    return write


store = {"mapped": mapped, "protected": protected, "asynchronous": asynchronous}[sys.argv[1]](sys.argv[2])
for line in sys.stdin.buffer:
    store(line[:1])
    print(flush=True)
