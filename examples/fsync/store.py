"""A server that stores a set in a log file.

Without `--fsync`, it acknowledges writes before they reach the disk.
"""

import os
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

PATH = Path("log")
LOG = PATH.open("ab", buffering=0)
LOG.truncate(PATH.read_bytes().rfind(b"\n") + 1)  # a power cut may leave an unfinished line


class Requests(BaseHTTPRequestHandler):
    """`POST /ELEMENT` adds an element, and `GET /` returns all elements, one per line."""

    def do_POST(self) -> None:
        LOG.write(f"{self.path[1:]}\n".encode())  # the kernel has it now, so it survives a kill
        if "--fsync" in sys.argv:
            os.fsync(LOG)  # now it is on disk, so it also survives a power cut
        self.answer(b"")

    def do_GET(self) -> None:
        self.answer(PATH.read_bytes())

    def answer(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Disable request logging."""


HTTPServer((sys.argv[1], 7000), Requests).serve_forever()
