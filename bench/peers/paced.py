"""A shared harness for benchmarking file streams on other Redis-based systems.

    python bench/peers/redis_stream.py --workers 6 --files 5000 --rate 500 DIR

The files in DIR are sent in a loop until the --files limit is reached. Without --rate, they are all
sent at once. The output is one line of JSON with the number of "files" and "words" counted, the
total elapsed "seconds", and the latency percentiles "p50_ms" and "p99_ms".
"""

from __future__ import annotations

import argparse
import json
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import cycle, islice
from pathlib import Path
from typing import Any

import redis

COUNTS, TIMES = "counts", "times"
SETTINGS = ("--port", "0", "--save", "", "--appendonly", "no", "--logfile", "/dev/null")
#: How many files to send before measuring, to give all workers time to start.
WARM_UP = 200
POLL_SECONDS = 0.02

Send = Callable[[redis.Redis, str, float], None]


def commit(client: redis.Redis, path: str, due: float, also: Callable[[Any], None]) -> None:
    """Count a file's words and send one ZINCRBY per distinct word, as the course labs do.

    The commands are sent in one pipeline. The ``also`` callback can add more commands to it.
    """
    counts = Counter(Path(path).read_text().split())
    with client.pipeline(transaction=False) as pipeline:
        for word, number in counts.items():
            pipeline.zincrby(COUNTS, number, word)
        also(pipeline)
        pipeline.execute()
    client.rpush(TIMES, time.time() - due)


@contextmanager
def _server() -> Iterator[str]:
    """Start a Redis server, and yield the path of its socket."""
    with tempfile.TemporaryDirectory(prefix="faultline-stream-") as folder:
        socket = f"{folder}/redis.sock"
        command = ["redis-server", "--unixsocket", socket, *SETTINGS]
        server = subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL)
        try:
            while not Path(socket).exists() and server.poll() is None:
                time.sleep(POLL_SECONDS)
            yield socket
        finally:
            server.kill()
            server.wait()


def _send(client: redis.Redis, send: Send, paths: list[str], rate: float) -> float:
    """Send the files at the given rate, wait until all are counted, and return the start time."""
    client.delete(TIMES, COUNTS)
    began = time.time()
    for number, path in enumerate(paths):
        due = began + number / rate if rate else began
        if (early := due - time.time()) > 0:
            time.sleep(early)
        send(client, path, due)
    while client.llen(TIMES) < len(paths):
        time.sleep(POLL_SECONDS)
    return began


def main(work: Callable[[str, int], list[Any]], send: Send) -> None:
    """Parse the command line and run the benchmark.

    ``work(socket, number)`` must start the workers and return their processes.
    """
    parser = argparse.ArgumentParser(description="Count the words in a stream of files.")
    add = parser.add_argument
    add("--workers", type=int, default=2, help="Number of processes (default: 2).")
    add("--files", type=int, default=5000, help="Number of files to send (default: 5000).")
    add("--rate", type=float, default=0, help="Files per second (default: send all at once).")
    add("folder", type=Path)
    arguments = parser.parse_args()
    stock = cycle(sorted(map(str, arguments.folder.iterdir())))
    with _server() as socket, redis.Redis(unix_socket_path=socket) as client:
        workers = work(socket, arguments.workers)
        try:
            _send(client, send, list(islice(stock, WARM_UP)), 0)
            began = _send(client, send, list(islice(stock, arguments.files)), arguments.rate)
            seconds = time.time() - began
            times = sorted(map(float, client.lrange(TIMES, 0, -1)))
            words = sum(int(n) for _, n in client.zrange(COUNTS, 0, -1, withscores=True))
        finally:
            for worker in workers:
                worker.terminate()
    figures = {f"p{p}_ms": 1000 * times[len(times) * p // 100] for p in (50, 99)}
    print(json.dumps({"files": len(times), "seconds": seconds, **figures, "words": words}))
