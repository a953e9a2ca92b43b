"""A payments API. `POST /charges/ORDER` charges for an order, and `GET /charges` lists them all."""

import json
import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg


class Requests(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"  # keep connections open, as production servers do

    def do_POST(self) -> None:
        # The key column is unique, so a request that repeats an earlier key changes nothing.
        order, key = self.path.removeprefix("/charges/"), self.headers["Idempotency-Key"]
        self.answer(
            "insert into charges values (%s, %s) on conflict do nothing returning order_id",
            [order, key],
        )

    def do_GET(self) -> None:
        self.answer("select order_id from charges", [])

    def answer(self, query: str, values: list[str | None]) -> None:
        """Run a query, and reply with the orders that it returns."""
        try:
            with psycopg.connect(os.environ["DATABASE_URL"]) as database:
                orders = [order for (order,) in database.execute(query, values)]
        except psycopg.OperationalError as error:
            self.send_error(503, explain=str(error))
            return
        body = json.dumps(orders).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer((sys.argv[1], 8000), Requests).serve_forever()
