"""The container of the resource stack. It stores each number as a synced file in its working directory.

A request is a line with a number, and its reply is +OK. If the stack has a database, the container also runs PostgreSQL,
and commits the number there first. A copy that has a file must therefore have its row.
"""

import os
import socketserver
import subprocess
import threading
import time

PROGRAMS, DATABASE, SOCKETS = "/var/lib/stack.bin", "/var/lib/stack/db/18/docker", "/var/lib/stack/sockets"
CLIENT = [f"{PROGRAMS}/psql", "-X", "-h", SOCKETS, "-U", "postgres", "-v", "ON_ERROR_STOP=1"]


class Database:
    def __init__(self) -> None:
        # A real container has its own process IDs, so the numbers in these files mean nothing to the next one.
        for lock in f"{DATABASE}/postmaster.pid", f"{SOCKETS}/.s.PGSQL.5432.lock":
            if os.path.exists(lock):
                os.remove(lock)
        as_user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=QUIT"]
        server = subprocess.Popen([*as_user, f"{PROGRAMS}/postgres", "-D", DATABASE])
        threading.Thread(target=lambda: os._exit(server.wait() or 1), daemon=True).start()
        while subprocess.run([*CLIENT, "-c", ""], capture_output=True, check=False).returncode:
            time.sleep(0.1)
        self.session = subprocess.Popen(CLIENT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.lock = threading.Lock()

    def commit(self, number: int) -> None:
        assert self.session.stdin and self.session.stdout
        with self.lock:
            self.session.stdin.write(f"INSERT INTO written VALUES ({number});\n".encode())
            if self.session.stdout.readline() != b"INSERT 0 1\n":
                os._exit(1)


class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            number = int(line)
            if database:
                database.commit(number)
            with open(str(number), "w") as file:
                file.write(f"{number}\n")
                file.flush()
                os.fsync(file)
            directory = os.open(".", os.O_RDONLY)
            os.fsync(directory)
            os.close(directory)
            self.wfile.write(b"+OK\r\n")


database = Database() if os.path.exists(PROGRAMS) else None
socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer(("", 8082), Handler).serve_forever()
