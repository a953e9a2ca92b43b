"""A set that is kept in a log. Without `--fsync`, it acknowledges what is not yet on disk."""

import os
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

PATH = Path("log")
LOG = PATH.open("ab", buffering=0)
LOG.truncate(PATH.read_bytes().rfind(b"\n") + 1)  # a power cut may leave an unfinished line


class Requests(BaseHTTPRequestHandler):
    """`POST /ELEMENT` adds an element, and `GET /` returns all, one in each line."""

    def do_POST(self) -> None:
        LOG.write(f"{self.path[1:]}\n".encode())  # the kernel has it now, so it survives a kill
        if "--fsync" in sys.argv:
            os.fsync(LOG)  # the line that matters: the disk has it now
        self.answer(b"")

    def do_GET(self) -> None:
        self.answer(PATH.read_bytes())

    def answer(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Log no requests."""


HTTPServer((sys.argv[1], 7000), Requests).serve_forever()
