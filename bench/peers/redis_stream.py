"""Count a stream of files with a simple Redis Streams consumer (XREADGROUP, ZINCRBY, XACK).

It uses a single Redis server, and has no leases or recovery from worker failures.
"""

from __future__ import annotations

import multiprocessing
from functools import partial
from typing import Any

import redis
from paced import commit, main

STREAM, GROUP = "files", "workers"


def consume(socket: str, name: str) -> None:
    client = redis.Redis(unix_socket_path=socket)
    while True:
        for _, messages in client.xreadgroup(GROUP, name, {STREAM: ">"}, count=10, block=1000):
            for key, fields in messages:
                acknowledge = partial(_acknowledge, key)
                commit(client, fields[b"path"].decode(), float(fields[b"due"]), acknowledge)


def _acknowledge(key: bytes, pipeline: Any) -> None:
    pipeline.xack(STREAM, GROUP, key)


def work(socket: str, workers: int) -> list[Any]:
    redis.Redis(unix_socket_path=socket).xgroup_create(STREAM, GROUP, mkstream=True)
    consumers = [
        multiprocessing.Process(target=consume, args=(socket, f"worker-{number}"), daemon=True)
        for number in range(workers)
    ]
    for process in consumers:
        process.start()
    return consumers


def send(client: redis.Redis, path: str, due: float) -> None:
    client.xadd(STREAM, {"path": path, "due": due})


if __name__ == "__main__":
    main(work, send)
