"""Database servers as stores, with the protocol of stores.py: databases.py create|serve|sample|query SERVER [ADVICE]

A step is one commit. It adds its number to a table, and changes some scattered rows of another table and of its index. The
number of steps therefore fixes the whole content. The logs and caches are small, so that checkpoints are frequent.

The variable MEGABYTES is the size of a further table, `bulk`. Each step changes rows all over it, and the judge reads every row, so
it notices any stale page. The SERVER qcow2 is a disk image of that size instead.

`sample` judges the copy in /var/lib/sample. `query` follows the ADVICE of `replica recover`, and judges the server that it starts.
"""

import collections
import itertools
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
import traceback
from pathlib import Path

DATA, TALLIES, SAMPLE = Path("/var/lib/first/db"), Path("/var/lib/postgresql/second"), Path("/var/lib/sample")
ROWS, ROWS_OF_A_STEP, FIRST_STEPS = 5000, 6, 12
MEGABYTES = int(os.environ["MEGABYTES"])
# A row of `bulk` takes about 8 kB on the disk.
BULK_ROWS = MEGABYTES * 128
# The number of rows in each table that the steps change.
TABLES = {"counters": ROWS, "bulk": BULK_ROWS} if MEGABYTES else {"counters": ROWS}
# The writer rests after this many steps, and PostgreSQL makes a checkpoint.
BURST = 15
START_SECONDS = 100
LOG = "/var/log/server.log"


def require(condition, what):
    if not condition:
        raise ValueError(what)


def append(path, text):
    with open(path, "a") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())


def run(*words, codes=(0,)):
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    require(done.returncode in codes, f"{words}: {done.stdout}{done.stderr}")


def rows_of(step, rows):
    return random.Random(step).sample(range(rows), ROWS_OF_A_STEP)


def pad():
    return random.randbytes(100).hex()


def accepts(path):
    with socket.socket(socket.AF_UNIX) as client:
        return client.connect_ex(str(path)) == 0


class Server:
    stop_signal = signal.SIGTERM

    def __init__(self, data):
        self.data, self.sockets = data, Path("/run") / data.name
        self.process = None

    def launch(self, words, answers):
        shutil.rmtree(self.sockets, ignore_errors=True)
        self.sockets.mkdir()
        self.sockets.chmod(0o777)
        with open(LOG, "a") as log:
            print(f"===== {words}", file=log, flush=True)
            self.process = subprocess.Popen(words, stdout=log, stderr=log)
        deadline = time.monotonic() + START_SECONDS
        while not answers():
            require(self.process.poll() is None, f"the server does not start: {Path(LOG).read_text()[-3000:]}")
            require(time.monotonic() < deadline, "the server does not answer")
            time.sleep(0.05)

    def stop(self, how=None):
        if self.process:
            self.process.send_signal(how or self.stop_signal)
            self.process.wait()

    def fill(self):
        self.fill_counters()
        if MEGABYTES:
            self.stop()
            self.start(*self.FOR_LOADING)
            self.fill_bulk()
            self.stop()
            self.start()

    def count_steps(self):
        """The number of steps, if the data is exactly the result of those."""
        steps = self.steps()
        require(steps == list(range(1, len(steps) + 1)), f"the {len(steps)} steps are no prefix: {steps[-20:]}")
        for table, rows in TABLES.items():
            counters = self.counters(table, len(steps))
            expected = collections.Counter(row for step in steps for row in rows_of(step, rows))
            wrong = [row for row in range(rows) if counters.get(row) != expected[row]]
            require(not wrong, f"after {len(steps)} steps, {len(wrong)} rows of {table} are wrong, such as {wrong[:9]}")
        return len(steps)


class Sql(Server):
    def connect(self, words):
        self.client = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def sql(self, text):
        print(f"{text};\nSELECT 'end';", file=self.client.stdin, flush=True)
        lines = []
        while (line := self.client.stdout.readline()) != "end\n":
            require(line, f"{text[:200]} has failed")
            lines.append(line.split())
        return lines

    def fill_counters(self):
        self.sql("CREATE TABLE steps (id int PRIMARY KEY); CREATE TABLE counters (id int PRIMARY KEY, n int, pad varchar(200))")
        self.sql("CREATE INDEX pads ON counters (pad)")
        self.sql("INSERT INTO counters VALUES " + ",".join(f"({row}, 0, '{pad()}')" for row in range(ROWS)))

    def step(self, number):
        updates = "".join(f"UPDATE counters SET n = n + 1, pad = '{pad()}' WHERE id = {row};" for row in rows_of(number, ROWS))
        if MEGABYTES:
            updates += "".join(f"UPDATE bulk SET n = n + 1 WHERE id = {row};" for row in rows_of(number, BULK_ROWS))
        self.sql(f"BEGIN; {updates} INSERT INTO steps VALUES ({number}); COMMIT")

    def steps(self):
        return [int(step) for (step,) in self.sql("SELECT id FROM steps ORDER BY id")]

    def counters(self, table, _steps):
        return {int(row): int(n) for row, n in self.sql(f"SELECT id, n FROM {table}")}


class Postgresql(Sql):
    stop_signal = signal.SIGINT
    AS_USER = ("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=QUIT")
    FOR_LOADING = ("--wal_level=minimal", "--max_wal_senders=0", "--shared_buffers=128MB")

    def create(self):
        run("install", "-d", "-o", "postgres", "-g", "postgres", self.data)
        run(*self.AS_USER, "initdb", "--no-sync", "--data-checksums", "--wal-segsize=1", "--auth=trust", self.data)
        settings = "listen_addresses = ''\nshared_buffers = 1MB\nmax_wal_size = 4MB\nmin_wal_size = 2MB\n"
        append(self.data / "postgresql.conf", settings + "recovery_init_sync_method = syncfs\n")
        self.start()
        self.sql("CREATE EXTENSION amcheck")

    def fill_bulk(self):
        """Each page has room for a second version of its row. FREEZE keeps the first reader from rewriting every page."""
        rows = f"seq -f %.0f,0, 0 {BULK_ROWS - 1} | LC_ALL=C sed s/$/{random.randbytes(1900).hex()}/"
        self.sql("BEGIN; CREATE TABLE bulk (id int, n int, pad text) WITH (fillfactor = 50); ALTER TABLE bulk ALTER pad SET STORAGE PLAIN")
        self.sql(f"COPY bulk FROM PROGRAM '{rows}' (FORMAT csv, FREEZE); ALTER TABLE bulk ADD PRIMARY KEY (id); COMMIT")

    def start(self, *options):
        (self.data / "postmaster.pid").unlink(missing_ok=True)
        is_ready = lambda: subprocess.run(["pg_isready", "-qh", self.sockets, "-U", "postgres"], check=False).returncode == 0
        self.launch([*self.AS_USER, "postgres", "-D", self.data, "-k", self.sockets, *options], is_ready)
        self.connect(["psql", "-XAtq", "-F", " ", "-v", "ON_ERROR_STOP=1", "-h", self.sockets, "-U", "postgres"])

    def step(self, number):
        super().step(number)
        if number % (2 * BURST) == 0:
            self.sql("CHECKPOINT")

    def check(self):
        run("pg_amcheck", "--heapallindexed", "--parent-check", "-h", self.sockets, "-U", "postgres", "postgres")

    def query(self, command):
        text = "SELECT 'steps ' || count(*) FROM steps"
        done = subprocess.run(command.replace("DATABASE", "postgres"), shell=True, input=text, capture_output=True, text=True, check=True)
        return int(re.search(r"steps (\d+)", done.stdout)[1])


class Mariadb(Sql):
    OWN = ("--innodb-log-file-size=4M", "--innodb-max-dirty-pages-pct-lwm=1", "--log-bin=log", "--server-id=1")
    LARGE_CACHE = ("--innodb-buffer-pool-size=256M", "--innodb-max-dirty-pages-pct=90", "--innodb-doublewrite=0", "--skip-log-bin")
    FOR_LOADING = (*LARGE_CACHE, "--innodb-log-file-size=256M")

    def options(self):
        common = ["--no-defaults", "--user=mysql", f"--datadir={self.data}", "--innodb-buffer-pool-size=8M"]
        return [*common, "--innodb-max-dirty-pages-pct=2", "--performance-schema=0", *self.OWN]

    def create(self):
        self.initialize()
        self.start()
        self.sql("CREATE DATABASE app; USE app")

    def initialize(self):
        run("mariadb-install-db", *self.options(), "--skip-test-db")

    def fill_bulk(self):
        self.sql("CREATE TABLE bulk (id int PRIMARY KEY, n int, pad varbinary(7000))")
        for first in range(0, BULK_ROWS, ROWS):
            rows = f"SELECT {first} + id, 0, repeat(pad, 35) FROM counters WHERE id < {BULK_ROWS - first} ORDER BY id"
            self.sql(f"INSERT INTO bulk {rows}")

    def start(self, *options):
        # With this method, which is the default of MySQL 8.0, the asynchronous writes go through the page cache.
        method = "fsync" if socket.gethostname() == "b" else "O_DIRECT"
        places = [f"--socket={self.sockets}/socket", f"--pid-file={self.sockets}/pid", f"--tmpdir={self.sockets}"]
        words = ["mysqld", *self.options(), *places, "--skip-networking", f"--innodb-flush-method={method}", *options]
        self.attach(words, self.sockets / "socket")

    def attach(self, words, path):
        self.launch(words, lambda: accepts(path))
        self.connect(["mysql", "--no-defaults", "--unbuffered", "-N", "-uroot", "-S", path])
        if (path.parent / "app").exists() or (self.data / "app").exists():
            self.sql("USE app")

    def check(self):
        results = self.sql(f"CHECK TABLE steps, {', '.join(TABLES)} EXTENDED")
        require([result[-1] for result in results] == ["OK"] * (1 + len(TABLES)), results)

    def query(self, command):
        self.attach(["sh", "-c", f"exec {command}"], Path(re.search(r"--socket=(\S+)", command)[1]))
        return self.count_steps()


class Mysql(Mariadb):
    OWN = ("--innodb-redo-log-capacity=8M", "--innodb-max-dirty-pages-pct-lwm=0", "--mysqlx=0", "--innodb-doublewrite-pages=4")
    # The binary log would otherwise get each changed row of `bulk` whole, and twice.
    OWN += ("--binlog-row-image=minimal",)
    FOR_LOADING = Mariadb.LARGE_CACHE

    def fill_bulk(self):
        self.sql("ALTER INSTANCE DISABLE INNODB REDO_LOG")
        super().fill_bulk()
        self.sql("ALTER INSTANCE ENABLE INNODB REDO_LOG")

    def initialize(self):
        run("mysqld", *self.options(), "--initialize-insecure")


class Mongodb(Server):
    """A single server has no transactions, so the rows can be ahead by a part of one step."""

    FOR_LOADING = ("--syncdelay", "60")
    FOR_STEPS = ("--syncdelay", "1", "--wiredTigerEngineConfigString", "log=(file_max=1MB)")

    def create(self):
        self.data.mkdir()
        self.start()

    def start(self, *options):
        words = ["mongod", "--dbpath", self.data, "--bind_ip", self.sockets / "own.sock", "--nounixsocket", "--quiet"]
        self.attach([*words, "--wiredTigerCacheSizeGB", "0.25", *(options or self.FOR_STEPS)], self.sockets / "own.sock")

    def attach(self, words, path):
        import pymongo

        self.launch(words, lambda: accepts(path))
        self.app = pymongo.MongoClient(f"mongodb://{str(path).replace('/', '%2F')}/?journal=true").app

    def fill_counters(self):
        self.app.counters.create_index("pad")
        self.app.counters.insert_many({"_id": row, "n": 0, "pad": pad()} for row in range(ROWS))

    def fill_bulk(self):
        # The journal compresses the rows, but the table must not.
        bulk = self.app.create_collection("bulk", storageEngine={"wiredTiger": {"configString": "block_compressor=none"}})
        for first in range(0, BULK_ROWS, ROWS):
            bulk.insert_many({"_id": row, "n": 0, "filler": b"%08d" % row * 1000} for row in range(BULK_ROWS)[first : first + ROWS])

    def step(self, number):
        import pymongo

        # An interrupted step is repeated, so it must not count a row twice.
        change = lambda: {"$inc": {"n": 1}, "$set": {"pad": pad(), "step": number}}
        for table, rows in TABLES.items():
            updates = [pymongo.UpdateOne({"_id": row, "step": {"$ne": number}}, change()) for row in rows_of(number, rows)]
            self.app[table].bulk_write(updates)
        self.app.steps.insert_one({"_id": number})

    def steps(self):
        return [found["_id"] for found in self.app.steps.find().sort("_id")]

    def counters(self, table, steps):
        is_ahead = lambda found: found.get("step") == steps + 1
        return {found["_id"]: found["n"] - is_ahead(found) for found in self.app[table].find({}, {"n": 1, "step": 1})}

    def check(self):
        for name in "steps", *TABLES:
            result = self.app.command("validate", name, full=True)
            require(result["valid"], result)

    def query(self, command):
        self.attach(["sh", "-c", f"exec {command}"], Path(re.search(r"--bind_ip (\S+)", command)[1]))
        return self.count_steps()


class Qcow2(Server):
    """A step fills scattered blocks with a byte that follows from its number, flushes, and then writes that number at the end.

    Every fifth megabyte is unallocated at first, so that the steps also allocate clusters and enlarge the file.
    """

    BLOCK, MEGABYTE = 4096, 1 << 20
    END = MEGABYTES * 5 // 4 * MEGABYTE
    PROMPT = b"qemu-io> "
    ONLY_LEAKS = 3

    def create(self):
        self.data.mkdir()
        run("qemu-img", "create", "-f", "qcow2", self.data / "image", str(self.END + self.BLOCK))
        self.start()

    def start(self):
        # The check needs the image's lock, so it comes first.
        run("qemu-img", "check", self.data / "image", codes=(0, self.ONLY_LEAKS))
        self.sockets.mkdir(exist_ok=True)
        words = ["qemu-io", "-f", "qcow2", "--cache=none", "--aio=native", self.data / "image"]
        self.process = subprocess.Popen(words, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.answer()

    def answer(self):
        text = b""
        while not text.endswith(self.PROMPT):
            more = self.process.stdout.read(4096)
            require(more, f"qemu-io has ended: {text}")
            text += more
        return text.removesuffix(self.PROMPT).decode()

    def ask(self, command):
        self.process.stdin.write(f"{command}\n".encode())
        return self.answer()

    def do(self, *commands):
        for command in commands:
            answer = self.ask(command)
            require(not answer, f"{command}: {answer}")

    def first_byte(self, offset):
        megabyte = offset // self.MEGABYTE
        return 0 if megabyte % 5 == 4 else 1 + megabyte % 127

    def writes_of(self, step):
        return {block * self.BLOCK: 128 + step % 128 for block in rows_of(step, self.END // self.BLOCK)}

    def fill(self):
        for offset in filter(self.first_byte, range(0, self.END, self.MEGABYTE)):
            self.do(f"write -q -P {self.first_byte(offset)} {offset} {self.MEGABYTE}")

    def step(self, number):
        self.do(*(f"aio_write -q -P {byte} {offset} {self.BLOCK}" for offset, byte in self.writes_of(number).items()))
        (self.sockets / "number").write_bytes(number.to_bytes(8))
        self.do("aio_flush", "flush", f"write -q -s {self.sockets}/number {self.END} {self.BLOCK}", "flush")

    def check(self):
        """`start` has checked the image."""

    def count_steps(self):
        steps = int("".join(self.ask(f"read -v {self.END} 8").split()[1:9]), 16)
        written = {}
        for step in range(1, steps + 1):
            written |= self.writes_of(step)
        # The blocks of an interrupted step can have any content, until it is repeated.
        unknown = self.writes_of(steps + 1)
        edges = {edge for offset in written | unknown for edge in (offset, offset + self.BLOCK)}
        for start, end in itertools.pairwise(sorted(edges.union(range(0, self.END + 1, self.MEGABYTE)))):
            if start not in unknown:
                self.do(f"read -q -P {written.get(start, self.first_byte(start))} {start} {end - start}")
        return steps


def take_step(server, number):
    server.step(number)
    append(TALLY, ".")


def create():
    server = KIND(DATA)
    server.create()
    server.fill()
    for number in range(1, FIRST_STEPS + 1):
        take_step(server, number)
    server.stop()


def judge(server, tally):
    try:
        server.start()
        server.check()
        return {"steps": server.count_steps(), "tally": tally.stat().st_size}
    except Exception:  # noqa: BLE001
        return {"damage": traceback.format_exc()}


def serve():
    server = KIND(DATA)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        verdict = judge(server, TALLY)
        append("/var/log/verdicts", json.dumps({NAME: verdict}) + "\n")
        if "steps" not in verdict:
            signal.pause()
        os.truncate(TALLY, verdict["steps"])
        for number in range(verdict["steps"] + 1, sys.maxsize):
            take_step(server, number)
            time.sleep(random.uniform(0, 0.04 if number % BURST else 0.6))
    except Exception:  # noqa: BLE001
        # The server may have got the signal first.
        time.sleep(1)
        append("/var/log/writer-errors", traceback.format_exc())
    finally:
        server.stop()


def sample():
    server = KIND(SAMPLE / "sample")
    print(json.dumps({NAME: judge(server, SAMPLE / "tally")}))
    server.stop(signal.SIGQUIT if KIND is Postgresql else signal.SIGKILL)


def query():
    *preparations, command, removal = re.findall(r"`([^`]*)`", sys.argv[3].partition("The data directory")[2])
    for preparation in preparations:
        run("sh", "-c", preparation)
    server = KIND(SAMPLE)
    print(server.query(command))
    server.stop(signal.SIGKILL)
    run("sh", "-c", removal)


NAME = sys.argv[2]
KIND = {"postgresql": Postgresql, "mariadb": Mariadb, "mysql": Mysql, "mongodb": Mongodb, "qcow2": Qcow2}[NAME]
TALLY = TALLIES / f"{NAME}.tally"
{"create": create, "serve": serve, "sample": sample, "query": query}[sys.argv[1]]()
