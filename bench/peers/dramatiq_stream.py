"""Count a stream of files with the Dramatiq task queue on Redis, one message per file."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import dramatiq
import redis
from dramatiq.brokers.redis import RedisBroker
from paced import commit, main

#: The environment variable that passes the Redis socket path to Dramatiq's worker processes.
SOCKET = "FAULTLINE_BENCH_SOCKET"


def _join(socket: str) -> None:
    dramatiq.set_broker(RedisBroker(url=f"unix://{socket}"))


if SOCKET in os.environ:
    _join(os.environ[SOCKET])
    client = redis.Redis(unix_socket_path=os.environ[SOCKET])

    @dramatiq.actor
    def count(path: str, due: float) -> None:
        commit(client, path, due, lambda _: None)


def work(socket: str, workers: int) -> list[Any]:
    _join(socket)
    module = Path(__file__)
    command = [sys.executable, "-P", "-m", "dramatiq", module.stem, "--threads", "1"]
    return [
        subprocess.Popen(
            [*command, "--processes", str(workers), "--path", str(module.parent)],
            env={**os.environ, SOCKET: socket},
            stderr=subprocess.DEVNULL,
        )
    ]


def send(_: redis.Redis, path: str, due: float) -> None:
    broker = dramatiq.get_broker()
    message = dramatiq.Message("default", "count", (path, due), {}, {})
    broker.enqueue(message)


if __name__ == "__main__":
    main(work, send)
