"""rewrite.py HOW FILE: changes the file at a few random places for each line of its input, and answers with an empty line."""

import mmap
import os
import random
import subprocess
import sys

PAGE = 16384
how, path = sys.argv[1:]
file = os.open(path, os.O_RDWR | (os.O_DIRECT if how == "direct" else 0))
pages = os.fstat(file).st_size // PAGE
view, page = mmap.mmap(file, 0) if how == "mapped" else None, mmap.mmap(-1, PAGE)
for line in sys.stdin:
    random.seed(line)
    for _ in range(10):
        offset, page[:] = random.randrange(pages) * PAGE, random.randbytes(PAGE)
        if view:
            view[offset : offset + PAGE] = page[:]
        else:
            os.pwrite(file, page, offset)
    offset = random.randrange(pages) * PAGE
    if how == "holes":
        for mode, start in ("--punch-hole", offset + 100), ("--zero-range", offset // 2):
            subprocess.run(["fallocate", mode, "-o", str(start), "-l", str(3 * PAGE), path], check=True)
        os.ftruncate(file, (pages - 2) * PAGE + 100)
        os.ftruncate(file, pages * PAGE + random.randrange(100))
    elif how == "shared":
        # The writes above have ended the sharing of some blocks. These get new ones without any write.
        clone = f"reflink {path} {random.randrange(pages) * PAGE} {offset} {PAGE}"
        subprocess.run(["xfs_io", "-c", clone, path], check=True, stdout=subprocess.DEVNULL)
    print(flush=True)
