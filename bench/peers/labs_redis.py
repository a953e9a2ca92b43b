"""Count words as the course labs do, with one ZINCRBY per distinct word in each file.

This starts a private Redis server on a temporary Unix socket. Worker processes count each file in
Python and send the counts in a single pipeline, building up the result in a sorted set.
"""

from __future__ import annotations

import multiprocessing
import subprocess
import tempfile
import time
from collections import Counter
from functools import partial
from pathlib import Path

import redis
from answer import TOP, Answer, answer, main

KEY = "words"
START_SECONDS = 10.0
SETTINGS = ("--port", "0", "--save", "", "--appendonly", "no", "--logfile", "/dev/null")
#: Number of words read back at a time.
SLICE = 100_000


def add_file(socket: str, path: str) -> None:
    with open(path, "rb") as file:
        counts = Counter(file.read().decode().split())
    with redis.Redis(unix_socket_path=socket) as client, client.pipeline(False) as pipeline:
        for word, n in counts.items():
            pipeline.zincrby(KEY, n, word)
        pipeline.execute()


def result(client: redis.Redis) -> Answer:
    """Build an Answer from the sorted set in Redis, which is already in the required order."""
    total = 0
    distinct = client.zcard(KEY)
    for first in range(0, distinct, SLICE):
        total += sum(
            int(n) for _, n in client.zrange(KEY, first, first + SLICE - 1, withscores=True)
        )
    top = client.zrevrange(KEY, 0, TOP - 1, withscores=True)
    return answer(distinct, total, [(word.decode(), n) for word, n in top])


def count(paths: list[str], workers: int) -> Answer:
    with tempfile.TemporaryDirectory(prefix="faultline-labs-") as folder:
        socket = f"{folder}/redis.sock"
        server = subprocess.Popen(
            ["redis-server", "--unixsocket", socket, *SETTINGS],
            cwd=folder,
            stdout=subprocess.DEVNULL,
        )
        try:
            deadline = time.monotonic() + START_SECONDS
            while not Path(socket).exists() and time.monotonic() < deadline:
                time.sleep(0.01)
            with multiprocessing.Pool(workers) as pool:
                for _ in pool.imap_unordered(partial(add_file, socket), paths):
                    pass
            return result(redis.Redis(unix_socket_path=socket))
        finally:
            server.kill()
            server.wait()


if __name__ == "__main__":
    main(count)
