"""Database servers as stores, with the protocol of stores.py: databases.py create|serve|sample|query SERVER [ADVICE]

A step is one commit. It adds its number to a table, and changes some scattered rows of another table and of its index. The
number of steps therefore fixes the whole content. The logs and caches are small, so that checkpoints are frequent.

`sample` judges the copy in /var/lib/sample. `query` follows the ADVICE of `replica recover`, and judges the server that it starts.
"""

import collections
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


def run(*words):
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    require(done.returncode == 0, f"{words}: {done.stdout}{done.stderr}")


def rows_of(step):
    return random.Random(step).sample(range(ROWS), ROWS_OF_A_STEP)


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

    def count_steps(self):
        """The number of steps, if the data is exactly the result of those."""
        steps, counters = self.content()
        require(steps == list(range(1, len(steps) + 1)), f"the {len(steps)} steps are no prefix: {steps[-20:]}")
        expected = collections.Counter(row for step in steps for row in rows_of(step))
        wrong = [row for row in range(ROWS) if counters.get(row) != expected[row]]
        require(not wrong, f"after {len(steps)} steps, {len(wrong)} rows are wrong, such as {wrong[:9]}")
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

    def fill(self):
        self.sql("CREATE TABLE steps (id int PRIMARY KEY); CREATE TABLE counters (id int PRIMARY KEY, n int, pad varchar(200))")
        self.sql("CREATE INDEX pads ON counters (pad)")
        self.sql("INSERT INTO counters VALUES " + ",".join(f"({row}, 0, '{pad()}')" for row in range(ROWS)))

    def step(self, number):
        updates = "".join(f"UPDATE counters SET n = n + 1, pad = '{pad()}' WHERE id = {row};" for row in rows_of(number))
        self.sql(f"BEGIN; {updates} INSERT INTO steps VALUES ({number}); COMMIT")

    def content(self):
        steps = [int(step) for (step,) in self.sql("SELECT id FROM steps ORDER BY id")]
        return steps, {int(row): int(n) for row, n in self.sql("SELECT id, n FROM counters")}


class Postgresql(Sql):
    stop_signal = signal.SIGINT
    AS_USER = ("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=QUIT")

    def create(self):
        run("install", "-d", "-o", "postgres", "-g", "postgres", self.data)
        run(*self.AS_USER, "initdb", "--no-sync", "--data-checksums", "--wal-segsize=1", "--auth=trust", self.data)
        settings = "listen_addresses = ''\nshared_buffers = 1MB\nmax_wal_size = 4MB\nmin_wal_size = 2MB\n"
        append(self.data / "postgresql.conf", settings + "recovery_init_sync_method = syncfs\n")
        self.start()
        self.sql("CREATE EXTENSION amcheck")

    def start(self):
        (self.data / "postmaster.pid").unlink(missing_ok=True)
        is_ready = lambda: subprocess.run(["pg_isready", "-qh", self.sockets, "-U", "postgres"], check=False).returncode == 0
        self.launch([*self.AS_USER, "postgres", "-D", self.data, "-k", self.sockets], is_ready)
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

    def options(self):
        common = ["--no-defaults", "--user=mysql", f"--datadir={self.data}", "--innodb-buffer-pool-size=8M"]
        return [*common, "--innodb-max-dirty-pages-pct=2", "--performance-schema=0", *self.OWN]

    def create(self):
        self.initialize()
        self.start()
        self.sql("CREATE DATABASE app; USE app")

    def initialize(self):
        run("mariadb-install-db", *self.options(), "--skip-test-db")

    def start(self):
        # With this method, which is the default of MySQL 8.0, the asynchronous writes go through the page cache.
        method = "fsync" if socket.gethostname() == "b" else "O_DIRECT"
        places = [f"--socket={self.sockets}/socket", f"--pid-file={self.sockets}/pid", f"--tmpdir={self.sockets}"]
        words = ["mysqld", *self.options(), *places, "--skip-networking", f"--innodb-flush-method={method}"]
        self.attach(words, self.sockets / "socket")

    def attach(self, words, path):
        self.launch(words, lambda: accepts(path))
        self.connect(["mysql", "--no-defaults", "--unbuffered", "-N", "-uroot", "-S", path])
        if (path.parent / "app").exists() or (self.data / "app").exists():
            self.sql("USE app")

    def check(self):
        results = self.sql("CHECK TABLE steps, counters EXTENDED")
        require([result[-1] for result in results] == ["OK", "OK"], results)

    def query(self, command):
        self.attach(["sh", "-c", f"exec {command}"], Path(re.search(r"--socket=(\S+)", command)[1]))
        return self.count_steps()


class Mysql(Mariadb):
    OWN = ("--innodb-redo-log-capacity=8M", "--innodb-max-dirty-pages-pct-lwm=0", "--mysqlx=0", "--innodb-doublewrite-pages=4")

    def initialize(self):
        run("mysqld", *self.options(), "--initialize-insecure")


class Mongodb(Server):
    """A single server has no transactions, so the rows can be ahead by a part of one step."""

    def create(self):
        self.data.mkdir()
        self.start()

    def start(self):
        words = ["mongod", "--dbpath", self.data, "--bind_ip", self.sockets / "own.sock", "--nounixsocket", "--syncdelay", "1"]
        small = ["--wiredTigerCacheSizeGB", "0.25", "--wiredTigerEngineConfigString", "log=(file_max=1MB)"]
        self.attach([*words, *small, "--quiet"], self.sockets / "own.sock")

    def attach(self, words, path):
        import pymongo

        self.launch(words, lambda: accepts(path))
        self.app = pymongo.MongoClient(f"mongodb://{str(path).replace('/', '%2F')}/?journal=true").app

    def fill(self):
        self.app.counters.create_index("pad")
        self.app.counters.insert_many({"_id": row, "n": 0, "pad": pad()} for row in range(ROWS))

    def step(self, number):
        import pymongo

        # An interrupted step is repeated, so it must not count a row twice.
        change = lambda: {"$inc": {"n": 1}, "$set": {"pad": pad(), "step": number}}
        self.app.counters.bulk_write([pymongo.UpdateOne({"_id": row, "step": {"$ne": number}}, change()) for row in rows_of(number)])
        self.app.steps.insert_one({"_id": number})

    def content(self):
        steps = [found["_id"] for found in self.app.steps.find().sort("_id")]
        is_ahead = lambda found: found.get("step") == len(steps) + 1
        return steps, {found["_id"]: found["n"] - is_ahead(found) for found in self.app.counters.find({}, {"pad": 0})}

    def check(self):
        for name in "steps", "counters":
            result = self.app.command("validate", name, full=True)
            require(result["valid"], result)

    def query(self, command):
        self.attach(["sh", "-c", f"exec {command}"], Path(re.search(r"--bind_ip (\S+)", command)[1]))
        return self.count_steps()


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
KIND = {"postgresql": Postgresql, "mariadb": Mariadb, "mysql": Mysql, "mongodb": Mongodb}[NAME]
TALLY = TALLIES / f"{NAME}.tally"
{"create": create, "serve": serve, "sample": sample, "query": query}[sys.argv[1]]()
