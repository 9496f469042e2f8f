"""Real programs that keep their data in two directories: stores.py create|serve STORE...

Each store takes numbered steps, and is configured to survive a power loss on one host. After each step, one byte is added
to the store's tally, which is a file in the other directory. At any moment, a store is therefore at most one step ahead of
its tally, and never behind it.

`serve` first lets each program open and check its data. It adds the results to /var/log/verdicts as a line of JSON, and
then writes without an end. A writer that gets an error adds it to /var/log/writer-errors.
"""

import base64
import http.client
import json
import mailbox
import os
import random
import shutil
import sqlite3
import subprocess
import sys
import threading
import time
import traceback
from pathlib import Path

import lmdb

FIRST, SECOND = Path("/var/lib/first"), Path("/var/lib/postgresql/second")
FIRST_STEPS = 12


def require(condition, what):
    if not condition:
        raise ValueError(what)


def sync(path):
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def append(path, text):
    with open(path, "a") as file:
        file.write(text)
        file.flush()
        os.fsync(file)


def count_of(numbers):
    """The length of a list that must be 1, 2, 3 and so on."""
    missing = sorted(set(range(1, max(numbers, default=0) + 1)) - set(numbers))
    require(numbers == list(range(1, len(numbers) + 1)), f"of {len(numbers)}, missing: {missing[:9]}, or some are double")
    return len(numbers)


class Git:
    work = Path("/run/work")

    def __init__(self, path):
        self.path = path

    def git(self, directory, *words):
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "maintenance.auto=false"]
        ended = subprocess.run(["git", "-C", directory, *identity, *words], capture_output=True, text=True, check=False)
        require(ended.returncode == 0, f"git {words[0]}: {ended.stderr[:300]}{ended.stdout[:300]}")
        return ended.stdout

    def create(self):
        self.git("/", "init", "--bare", "-b", "main", self.path)
        # By default, git syncs neither loose objects nor references.
        self.git(self.path, "config", "core.fsync", "all")
        self.git(self.path, "config", "receive.autogc", "false")

    def open(self):
        # A power loss leaves these behind, and git asks its user to remove them.
        for leftover in [*self.path.rglob("*.lock"), *self.path.glob("gc.pid"), *self.path.glob("packed-refs.new")]:
            leftover.unlink()
        self.git(self.path, "fsck", "--full", "--no-dangling")
        shutil.rmtree(self.work, ignore_errors=True)
        self.git("/", "clone", "--no-local", self.path, self.work)
        return count_of([int(line) for line in self.git(self.work, "log", "--all", "--reverse", "--format=%s").split()])

    def step(self, number):
        (self.work / str(number % 20)).write_bytes(os.urandom(3000))
        self.git(self.work, "add", ".")
        self.git(self.work, "commit", "-m", str(number))
        self.git(self.work, "push", "origin", "HEAD:main")
        if number % 8 == 0:
            self.git(self.path, "gc", "--prune=now")


class Sqlite:
    """Each commit moves money between two accounts, and changes scattered pages of the table and of its index."""

    accounts = 2000

    def __init__(self, path):
        self.path, self.database = path, None

    def create(self):
        database = sqlite3.connect(self.path)
        database.executescript(f"""
            PRAGMA journal_mode = {self.path.stem};
            CREATE TABLE steps (number INTEGER PRIMARY KEY);
            CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance, pad BLOB UNIQUE);
            WITH ids (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < {self.accounts})
            INSERT INTO accounts SELECT id, 0, randomblob(400) FROM ids""")
        database.close()

    def open(self):
        # Without a busy timeout, any lock of another process causes an error.
        self.database = sqlite3.connect(self.path, timeout=0, check_same_thread=False)
        query = self.database.execute
        self.database.executescript("PRAGMA synchronous = EXTRA; PRAGMA wal_autocheckpoint = 100")
        faults = query("PRAGMA integrity_check(3)").fetchall()
        require(faults == [("ok",)], faults)
        total = query("SELECT count(*), sum(balance) FROM accounts").fetchone()
        require(total == (self.accounts, 0), f"the accounts and their sum: {total}")
        return count_of([number for (number,) in query("SELECT number FROM steps ORDER BY 1")])

    def step(self, number):
        with self.database:
            self.database.execute("INSERT INTO steps VALUES (?)", [number])
            for amount in (number, -number):
                change = "UPDATE accounts SET balance = balance + ?, pad = randomblob(400) WHERE id = ?"
                self.database.execute(change, [amount, random.randint(1, self.accounts)])


class Maildir:
    """Each step delivers a message, and changes the flags of three old ones, which renames them."""

    def __init__(self, path):
        self.path = path

    def create(self):
        mailbox.Maildir(self.path)

    def open(self):
        messages = list(mailbox.Maildir(self.path, create=False))
        for message in messages:
            require(message.get_payload() == f"{message['Subject']}\n" * 500, f"message {message['Subject']} is damaged")
        return count_of(sorted(int(message["Subject"]) for message in messages))

    def step(self, number):
        mailbox.Maildir(self.path, create=False).add(f"Subject: {number}\n\n" + f"{number}\n" * 500)
        sync(self.path / "new")
        messages = [*self.path.glob("new/*"), *self.path.glob("cur/*")]
        for old in random.sample(messages, min(3, len(messages))):
            old.rename(self.path / "cur" / f"{old.name.split(':')[0]}:2,{random.choice(['S', 'FS', 'RS'])}")
        sync(self.path / "cur")


class Log:
    """A log that is rotated as logrotate does it: each file gets the next number, and the oldest is replaced."""

    lines_per_file = 10

    def __init__(self, path):
        self.path = path
        self.files = [path / f"log.{age}" for age in range(5, 0, -1)] + [path / "log"]

    def create(self):
        self.path.mkdir()

    def open(self):
        numbers = [int(line) for file in self.files if file.exists() for line in file.read_text().splitlines()]
        last = max(numbers, default=0)
        require(numbers == list(range(last - len(numbers) + 1, last + 1)), f"a gap or a repetition in {numbers}")
        # A rotation that is interrupted and repeated drops one more file.
        require(len(numbers) >= min(last, 3 * self.lines_per_file), f"old lines are missing before {numbers}")
        return last

    def step(self, number):
        current = self.files[-1]
        if current.exists() and len(current.read_text().splitlines()) >= self.lines_per_file:
            for older, newer in zip(self.files, self.files[1:]):
                if newer.exists():
                    newer.rename(older)
        append(current, f"{number}\n")
        sync(self.path)


class Etcd:
    """etcd writes both its preallocated log and its database in place."""

    def __init__(self, path):
        self.path, self.server = path, None

    def create(self):
        self.path.mkdir(mode=0o700)

    def call(self, method, **fields):
        connection = http.client.HTTPConnection("127.0.0.1", 2379)
        encoded = {name: base64.b64encode(text.encode()).decode() for name, text in fields.items()}
        connection.request("POST", f"/v3/kv/{method}", json.dumps(encoded))
        reply = connection.getresponse()
        body = reply.read()
        connection.close()
        if reply.status != 200:
            raise ConnectionError(body)
        return json.loads(body)

    def open(self):
        urls = [f"--{name}-client-urls=http://127.0.0.1:2379" for name in ("listen", "advertise")]
        with open("/var/log/etcd.log", "a") as log:
            self.server = subprocess.Popen(["etcd", f"--data-dir={self.path}", "--snapshot-count=100", *urls], stderr=log)
        while True:
            require(self.server.poll() is None, "etcd has ended; see etcd.log")
            try:
                pairs = self.call("range", key="0", range_end="a").get("kvs", [])
                break
            except ConnectionError:
                time.sleep(0.1)
        for pair in pairs:
            require(base64.b64decode(pair["value"]) == base64.b64decode(pair["key"]) * 50, f"a wrong value: {pair}")
        return count_of([int(base64.b64decode(pair["key"])) for pair in pairs])

    def step(self, number):
        self.call("put", key=f"{number:09}", value=f"{number:09}" * 50)


class Lmdb:
    """With `writemap`, LMDB writes its pages through a memory mapping, which causes no notification."""

    def __init__(self, path):
        self.path, self.store = path, None

    def create(self):
        self.path.mkdir()

    def open(self):
        self.store = lmdb.open(str(self.path), map_size=8 << 20, writemap=True)
        with self.store.begin() as reading:
            pairs = list(reading.cursor())
        for key, value in pairs:
            require(value == key * 50, f"a wrong value for {key}")
        return count_of([int(key) for key, _ in pairs])

    def step(self, number):
        with self.store.begin(write=True) as writing:
            writing.put(b"%09d" % number, b"%09d" % number * 50)


STORES = {
    "git": Git(FIRST / "git"),
    "wal": Sqlite(FIRST / "wal.db"),
    "etcd": Etcd(FIRST / "etcd"),
    "lmdb": Lmdb(FIRST / "lmdb"),
    "rollback": Sqlite(SECOND / "delete.db"),
    "maildir": Maildir(SECOND / "maildir"),
    "log": Log(SECOND / "log"),
}


def tally(name):
    return (SECOND if STORES[name].path.parent == FIRST else FIRST) / f"{name}.tally"


def take_step(name, number):
    STORES[name].step(number)
    append(tally(name), ".")


def create(names):
    for name in names:
        store = STORES[name]
        store.create()
        store.open()
        for number in range(1, FIRST_STEPS + 1):
            take_step(name, number)
        if isinstance(store, Etcd):
            store.server.terminate()
            store.server.wait()


def judge(name):
    try:
        return {"steps": STORES[name].open(), "tally": tally(name).stat().st_size}
    except (OSError, ValueError, sqlite3.Error, mailbox.Error, lmdb.Error) as error:
        return {"damage": repr(error)}


def write(name, steps):
    try:
        os.truncate(tally(name), steps)
        while True:
            steps += 1
            take_step(name, steps)
            time.sleep(random.uniform(0, 0.4 if name == "git" else 0.2))
    finally:
        append("/var/log/writer-errors", f"{name}: {traceback.format_exc()}")


def serve(names):
    verdicts = {name: judge(name) for name in names}
    append("/var/log/verdicts", json.dumps(verdicts) + "\n")
    for name, verdict in verdicts.items():
        if "steps" in verdict:
            threading.Thread(target=write, args=(name, verdict["steps"])).start()
    threading.Event().wait()


{"create": create, "serve": serve}[sys.argv[1]](sys.argv[2:])
