"""A payments API. `POST /charges/ORDER` charges for an order, and `GET /charges` lists them all."""

import json
import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg

DATABASE = os.environ["DATABASE_URL"]
#: The key column is unique, so a request that repeats an earlier key changes nothing.
CHARGE = "insert into charges (order_id, idempotency_key) values (%s, %s) on conflict do nothing"


class Requests(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"  # keep connections open, as production servers do

    def do_POST(self) -> None:
        order, key = self.path.removeprefix("/charges/"), self.headers["Idempotency-Key"]
        with psycopg.connect(DATABASE) as database:
            database.execute(CHARGE, [order, key])
        self.send_response(204)
        self.end_headers()

    def do_GET(self) -> None:
        with psycopg.connect(DATABASE) as database:
            orders = [order for (order,) in database.execute("select order_id from charges")]
        body = json.dumps(orders).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def handle_one_request(self) -> None:
        try:
            super().handle_one_request()
        except psycopg.OperationalError as error:
            self.send_error(503, explain=str(error))


ThreadingHTTPServer((sys.argv[1], 8000), Requests).serve_forever()
