"""Inject faults as a user's test does, and print one measurement in seconds.

    python - pause|partition|cpu < timed_faults.py

Only the public API is used, so this runs on earlier releases too.
"""

from __future__ import annotations

import statistics
import sys
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial

import psutil

import faultline

ROUNDS = 10
#: The steps of a search, as it runs them. It gives each a deadline, and lets the host heal it.
STEPS = ("pause --process driver --host h2", "partition --isolate h3 --unmeasured")
#: How long each step lasts. A longer fault also pays for its hosts' checks, about one per second.
FAULT_SECONDS = 0.5
#: How long the hosts are given to heal the steps of a round.
HEAL_SECONDS = 0.5


def seconds_to_return(inject: Callable[[], AbstractContextManager[object]]) -> float:
    """Return the median time that a fault takes to start, after one round of warming up."""
    seconds = []
    for _ in range(ROUNDS + 1):
        started = time.perf_counter()
        with inject():
            seconds.append(time.perf_counter() - started)
    return statistics.median(seconds[1:])


def cpu_seconds_per_fault(cluster: faultline.Cluster) -> float:
    """Return the machine's CPU time for a fault in a search, beyond what the idle hosts use."""
    _search(cluster, rounds=1)

    started = time.perf_counter()
    before = _busy_seconds()
    _search(cluster, ROUNDS)
    during = _busy_seconds()

    time.sleep(time.perf_counter() - started)
    while_idle = _busy_seconds() - during
    return (during - before - while_idle) / (len(STEPS) * ROUNDS)


def _search(cluster: faultline.Cluster, rounds: int) -> None:
    """Make the calls that `faultline.chaos()` makes for the faults of one run."""
    for _ in range(rounds):
        for step in STEPS:
            cluster.run(*step.split(), "--for", str(FAULT_SECONDS))
        time.sleep(FAULT_SECONDS + HEAL_SECONDS)
    cluster.heal(all=True)


def _busy_seconds() -> float:
    times = psutil.cpu_times()
    return float(times.user + times.nice + times.system + times.irq + times.softirq)


def measure(name: str) -> float:
    cluster = faultline.Cluster()
    if name == "pause":
        return seconds_to_return(partial(cluster.pause, process="driver", host="h2"))
    if name == "partition":
        return seconds_to_return(partial(cluster.partition, isolate="h3"))
    return cpu_seconds_per_fault(cluster)


if __name__ == "__main__":
    print(measure(sys.argv[1]))
