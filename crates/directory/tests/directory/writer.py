"""writer.py DATABASE MODE STYLE: commits without a busy timeout until the file `stop` exists. Any error ends it."""

import os
import sqlite3
import sys
import time

path, mode, style = sys.argv[1:]
os.setuid(4711)


def connect() -> sqlite3.Connection:
    new = sqlite3.connect(path, timeout=0, isolation_level=None)
    new.execute(f"PRAGMA journal_mode={mode}")
    new.execute("PRAGMA wal_autocheckpoint=20")
    if style == "exclusive":
        new.execute("PRAGMA locking_mode=EXCLUSIVE")
    return new


database = connect()
count = 0
while not os.path.exists("stop"):
    count += 1
    database.executescript(f"""
        BEGIN;
        UPDATE t SET n = n + 1, pad = randomblob(2000) WHERE id = {count * 7919 % 3000 + 1};
        UPDATE total SET n = n + 1;
        COMMIT""")
    if style == "reopen":
        database.close()
        database = connect()
    if style != "tight":
        time.sleep(0.005)
print(count, flush=True)
# The service is killed, so its journal stays.
os._exit(0)
