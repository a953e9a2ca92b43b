"""Simulated recordings of a two-minute stream on three hosts, with a few faults.

Each host is modelled as a queue with two workers. The same seed always gives the same rows.
"""

from __future__ import annotations

import heapq
import random
from collections import Counter
from functools import cache
from typing import Any

from tests.runner.machine import hdrh

Row = dict[str, Any]
START, SECONDS, HOSTS = 1766085600.0, 120, ("h1", "h2", "h3")
#: Each host's input rate in files per second, and the maximum number of files in flight.
RATE, BOUND = 42.0, 150
#: The start and end times of the slow-worker fault and of the partition, in seconds.
SLOW, PARTITION = (20.0, 50.0), (65.0, 80.0)
#: The timing of the kills on h2, in seconds: when a worker is killed, when Redis is killed, how
#: long Redis stays down, and when Redis has recovered its lost splits.
KILL_WORKER, KILL, DOWNTIME, REFILLED = 8.4, 95.0, 2.6, 104.0
RANGE = hdrh().HdrHistogram(1, 3_600_000_000, 2)

#: The faults, in the format of faultline/cluster/faults/past_faults.py.
FAULTS: list[dict[str, Any]] = [
    {
        "id": "slow-worker-worker-0-1", "fault": "slow-worker", "host": "h1", "target": "worker-0",
        "traits": ["slows"],
        "text": "limited to 20 % of one core", "began": START + SLOW[0], "ended": START + SLOW[1],
    },
    *(
        {
            "id": "partition-1a2b3c", "fault": "partition", "traits": ["cuts-off"], "host": host,
            "target": "partition-1a2b3c", "text": f"no packets from {others}",
            "began": START + PARTITION[0], "ended": START + PARTITION[1],
        }
        for host, others in (("h1", "h3"), ("h2", "h3"), ("h3", "h1, h2"))
    ),
    *(
        {
            "id": f"kill-{target}", "fault": fault, "host": "h2", "target": target,
            "traits": ["kills", "restarts"],
            "text": "killed by SIGKILL", "began": START + at, "ended": START + at,
        }
        for fault, target, at in (
            ("kill-worker", "worker-1", KILL_WORKER), ("kill-redis", "redis", KILL)
        )
    ),
]  # fmt: skip


def bucket(microseconds: float) -> str:
    """Round a latency to its histogram bucket, as the hosts do."""
    return str(RANGE.get_lowest_equivalent_value(max(1, int(microseconds))))


def stream(seed: int = 7) -> dict[str, list[Row]]:
    """Return each host's recorded rows, keyed by host name."""
    return {host: [row.copy() for row in _rows(host, seed)] for host in HOSTS}


def _service(host: str, worker: int, at: float, chance: random.Random) -> float:
    seconds = chance.lognormvariate(-3.6, 0.45)
    if host == "h1" and worker == 0 and SLOW[0] <= at < SLOW[1]:
        seconds *= 5
    if host == "h3" and PARTITION[0] <= at < PARTITION[1]:
        seconds = seconds * 2 + 0.02
    return seconds


@cache
def _rows(host: str, seed: int) -> list[Row]:
    chance = random.Random(f"{seed} {host}")
    # Each tuple holds the times at which a file was due, injected, started and committed.
    files: list[tuple[float, float, float, float]] = []
    free = [(0.0, 0), (0.0, 1)]
    due = injected = waited = 0.0
    held: list[tuple[float, float]] = []
    while (due := due + chance.expovariate(RATE)) < SECONDS:
        injected = max(injected, due + 0.0004)
        if len(files) >= BOUND and files[-BOUND][3] > injected:
            waited += files[-BOUND][3] - injected
            injected = files[-BOUND][3]
            held.append((injected, waited))
        at, worker = heapq.heappop(free)
        begun = max(at, injected + 0.001)
        if host == "h2" and KILL <= begun < KILL + DOWNTIME:
            begun = KILL + DOWNTIME
        done = begun + _service(host, worker, begun, chance)
        heapq.heappush(free, (done, worker))
        files.append((due, injected, begun, done))
    return [_row(host, second + 0.05, files, held) for second in range(1, SECONDS + 1)]


def _row(
    host: str, at: float, files: list[tuple[float, float, float, float]], held: list[Any]
) -> Row:
    done = [file for file in files if file[3] <= at]
    now = [file for file in done if file[3] > at - 1]
    waiting = [at - file[1] for file in files if file[1] <= at < file[3]]
    spans = {"total": (0, 3), "injection": (0, 1), "queueing": (1, 2), "processing": (2, 3)}
    workers = {"worker-0": 4711, "worker-1": 4712}
    redis: dict[str, Any] | None = {"id": "a", "memory": 2_000_000 + 9_000 * len(done)}
    taken = 0
    if host == "h2" and at > KILL_WORKER:
        taken = int(at > KILL_WORKER + 5)
        workers["worker-1"] = 4822
        if at < KILL_WORKER + 1:
            del workers["worker-1"]
    if host == "h2" and at > KILL:
        taken += 2 * (at > KILL + 5)
        before = sum(file[3] <= KILL - 4 for file in files)  # the splits in the last checkpoint
        has = len(done) if at > REFILLED else before + (len(done) - before) * (at - KILL) / 10
        redis = (
            {"id": "b", "memory": 2_000_000 + 9_000 * int(has)} if at > KILL + DOWNTIME else None
        )
    return {
        "at": START + at,
        "host": host,
        "due": sum(file[0] <= at for file in files),
        "injected": sum(file[1] <= at for file in files),
        "committed": len(done),
        "shed": 0,
        "bytes": 48_000 * len(done),
        "in_flight": len(waiting),
        "oldest": max(waiting, default=0.0),
        "waited": max((waited for when, waited in held if when <= at), default=0.0),
        "workers": workers,
        "redis": redis,
        "stats": {"takeovers": taken, "speculations": 0, "duplicates": 0, "failures": 0},
        "latency": {
            part: Counter(bucket(1e6 * (file[b] - file[a])) for file in now)
            for part, (a, b) in spans.items()
        },
    }
