"""One replica, which serves both of the counters in counters.py over HTTP.

    POST /pn      add the number in the request body (or use /total for the other counter)
    GET  /pn      return this replica's value
    GET  /state   return the state of both counters, for another replica to merge
    POST /sync    merge the state of every other replica now, instead of waiting for gossip

Nothing is saved to disk, so even the PN-counter can lose updates if you kill a replica.
"""

import json
import sys
import threading
import time
from contextlib import suppress
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

from counters import PNCounter, TotalCounter

ME, PEERS = sys.argv[1], sys.argv[2].split(",")
COUNTERS = {"/total": TotalCounter(), "/pn": PNCounter(ME)}
LOCK = threading.Lock()
GOSSIP_SECONDS = 0.1


def merge_from(peer):
    states = json.load(urlopen(f"http://{peer}/state", timeout=10))
    with LOCK:
        for path, counter in COUNTERS.items():
            counter.merge(states[path])


def gossip(peer):
    while True:
        with suppress(OSError, HTTPException, ValueError):  # the peer is unreachable, so try again
            merge_from(peer)
        time.sleep(GOSSIP_SECONDS)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        with LOCK:
            if self.path == "/state":
                body = json.dumps({path: counter.state for path, counter in COUNTERS.items()})
            else:
                body = str(COUNTERS[self.path].value())
        self.respond(body)

    def do_POST(self):
        if self.path == "/sync":
            for peer in PEERS:
                merge_from(peer)
        else:
            amount = int(self.rfile.read(int(self.headers["Content-Length"])))
            with LOCK:
                COUNTERS[self.path].increment(amount)
        self.respond("")

    def respond(self, body):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        """Disable request logging."""


for peer in PEERS:
    threading.Thread(target=gossip, args=[peer], daemon=True).start()
address, port = ME.split(":")
ThreadingHTTPServer((address, int(port)), Handler).serve_forever()
