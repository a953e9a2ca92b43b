"""A replicated key-value store that loses writes, so that its test has a bug to find.

The first reachable node is the primary. The other nodes forward requests to it and copy its data.
An isolated node assumes that it is the primary and acknowledges writes, which are lost as soon as
it reconnects to the real primary.
"""

import http.client
import json
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

#: The replication interval, and the timeout after which a node is presumed dead, in seconds.
PAUSE, TIMEOUT = 0.1, 0.3
ME, NODES = sys.argv[1], sys.argv[2].split(",")


class State:
    data: dict[str, str] = {}
    primary = ME


def ask(node: str, method: str, path: str, value: str | None = None) -> str:
    """Send a request to another node."""
    connection = http.client.HTTPConnection(node, timeout=TIMEOUT)
    try:
        connection.request(method, path, value)
        return connection.getresponse().read().decode()
    finally:
        connection.close()


def follow() -> None:
    """Keep copying data from the first reachable node, unless this node is the primary."""
    while True:
        for node in NODES[: NODES.index(ME)]:
            try:
                State.data = json.loads(ask(node, "GET", "/"))
            except (OSError, http.client.HTTPException, ValueError):
                continue
            break
        else:
            node = ME
        if node != State.primary:
            print(f"{node} is now the primary", flush=True)
        State.primary = node
        time.sleep(PAUSE)


class Requests(BaseHTTPRequestHandler):
    """A JSON API: `GET /` returns all data, `GET /KEY` reads a key and `PUT /KEY` writes it."""

    def do_GET(self) -> None:
        if self.path == "/":
            self.answer(json.dumps(State.data))
        elif State.primary == ME:
            self.answer(State.data.get(self.path, "null"))
        else:
            self.forward()

    def do_PUT(self) -> None:
        if State.primary == ME:
            State.data[self.path] = self.value()
            self.answer("")
        else:
            self.forward(self.value())

    def forward(self, value: str | None = None) -> None:
        try:
            self.answer(ask(State.primary, self.command, self.path, value))
        except (OSError, http.client.HTTPException) as error:
            self.send_error(503, f"{State.primary}: {error}")

    def value(self) -> str:
        return self.rfile.read(int(self.headers["Content-Length"])).decode()

    def log_message(self, *_: object) -> None:
        """Disable request logging."""

    def answer(self, text: str) -> None:
        body = text.encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))  # so that a cut-off reply is an error
        self.end_headers()
        self.wfile.write(body)


threading.Thread(target=follow, daemon=True).start()
address, _, port = ME.rpartition(":")
ThreadingHTTPServer((address, int(port)), Requests).serve_forever()
