"""The service of the resource wiki. It stores each number as an upload and in two SQLite databases, and syncs all three.

A request is a line with a number, and its reply is +OK.
"""

import os
import socket
import sqlite3
import threading
from typing import TextIO

NOBODY = 65534


def open_database(mode: str) -> sqlite3.Connection:
    database = sqlite3.connect(f"{mode}.db", timeout=5, check_same_thread=False)
    database.executescript(f"""
        PRAGMA journal_mode = {mode}; PRAGMA synchronous = EXTRA; PRAGMA wal_autocheckpoint = 50;
        CREATE TABLE IF NOT EXISTS written (id INTEGER PRIMARY KEY, pad BLOB UNIQUE)""")
    return database


def store(number: int, databases: list[sqlite3.Connection]) -> None:
    with open("incoming", "w") as upload:
        upload.write(f"{number}\n" * 2000)
        upload.flush()
        os.fsync(upload)
    os.rename("incoming", f"uploads/upload-{number}")
    directory = os.open("uploads", os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)
    for database in databases:
        # Each commit changes scattered pages of the table and its index, so a copy that mixes two commits is damaged.
        with database:
            database.execute("INSERT INTO written VALUES (?, randomblob(400))", [number])
            database.execute("""UPDATE written SET pad = randomblob(400)
                WHERE id IN (SELECT id FROM written WHERE pad > randomblob(4) LIMIT 3)""")


def answer(client: socket.socket, databases: list[sqlite3.Connection], lock: threading.Lock, errors: TextIO) -> None:
    client.settimeout(1)
    try:
        with client, client.makefile() as lines:
            for line in lines:
                with lock:
                    store(int(line), databases)
                client.sendall(b"+OK\r\n")
    except sqlite3.Error as error:
        print(error, file=errors, flush=True)
    except OSError:
        return


def serve(errors: TextIO) -> None:
    databases, lock = [open_database("wal"), open_database("delete")], threading.Lock()
    listener = socket.create_server(("", 8081))
    while True:
        client, _ = listener.accept()
        threading.Thread(target=answer, args=(client, databases, lock, errors), daemon=True).start()


with open("/var/log/wiki-errors", "a") as log:
    os.setgid(NOBODY)
    os.setuid(NOBODY)
    os.chdir("/var/lib/wiki")
    serve(log)
