#!/usr/bin/python3
"""A web application for README.md: POST / stores a note, and GET / lists all notes.

It starts without its database, and connects again for each request. $DATABASE is the connection string.
"""

import os
import socketserver
from http.server import BaseHTTPRequestHandler

import psycopg  # type: ignore[import-not-found, unused-ignore]

MAX_NOTE_BYTES = 4096


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        # The health check leaves the database out, because moving the application would not repair that.
        if self.path == "/health":
            self.answer(200, "ok\n")
        else:
            self.query("SELECT * FROM notes")

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        if length.isdecimal() and int(length) <= MAX_NOTE_BYTES:
            note = self.rfile.read(int(length)).decode(errors="replace")
            self.query("INSERT INTO notes VALUES (%s) RETURNING *", note)
        else:
            self.answer(400, f"a note needs a Content-Length of at most {MAX_NOTE_BYTES}\n")

    def query(self, sql: str, *values: str) -> None:
        try:
            with psycopg.connect(os.environ["DATABASE"], client_encoding="utf8") as connection:
                rows = connection.execute(sql, values).fetchall()
        except psycopg.OperationalError as error:
            self.log_error("%s", error)
            self.answer(503, "the database is unavailable\n")
        else:
            self.answer(200, "".join(f"{note}\n" for (note,) in rows))

    def answer(self, status: int, text: str) -> None:
        self.send_response_only(status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.end_headers()
        self.wfile.write(text.encode())


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True


with Server(("", 8080), Handler) as server:
    try:
        server.serve_forever()
    except KeyboardInterrupt:
        pass
