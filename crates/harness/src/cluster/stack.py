"""The container of the resource stack. It stores each number as a synced file in its working directory.

A request is a line with a number, and its reply is +OK.
"""

import os
import socketserver


class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            number = int(line)
            with open(str(number), "w") as file:
                file.write(f"{number}\n")
                file.flush()
                os.fsync(file)
            directory = os.open(".", os.O_RDONLY)
            os.fsync(directory)
            os.close(directory)
            self.wfile.write(b"+OK\r\n")


socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer(("", 8082), Handler).serve_forever()
