"""Measure how busy this machine is, to decide whether it can carry another run."""

from __future__ import annotations

import os
import threading
from bisect import bisect_left
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

from cgroups import own_limits
from faultline.history.recording import clock
from faultline_common.free_memory import free_memory

#: The most clusters that one core drives, and the most if the load cannot be measured.
CLUSTERS_PER_CORE = 4
UNMEASURED_CLUSTERS_PER_CORE = 2
#: The memory to allow for a cluster, before its programs have shown how much they need.
CLUSTER_BYTES = 500 << 20
#: A load is the average number of threads per core that are running or waiting to run. No further
#: run starts above this load.
BUSY_LOAD = 2.5
#: How far back the current load goes, in seconds.
RECENT_SECONDS = 2.0
SAMPLE_SECONDS = 0.05


class _Sample(NamedTuple):
    at: float
    load: float


class MachineLoad:
    """Samples the load in the background, until it is closed.

    The kernel's own load average is no help, because it takes a minute to follow a change.
    """

    def __init__(self) -> None:
        self._reserved_bytes = free_memory() // 2  # the other half may be used for copies
        #: False in a container that can be short of CPU time while the machine is idle.
        self.is_visible = _has_every_core()
        self._samples = [_sample()]
        self._is_closed = threading.Event()
        threading.Thread(target=self._keep_sampling, name="faultline-load", daemon=True).start()

    def _keep_sampling(self) -> None:
        while not self._is_closed.wait(SAMPLE_SECONDS):
            self._samples.append(_sample())

    def close(self) -> None:
        self._is_closed.set()

    def since(self, start: float) -> float:
        """Return the average load since a time of `clock`."""
        first = bisect_left(self._samples, start, key=lambda sample: sample.at)
        samples = self._samples[first:] or self._samples[-1:]
        return fmean(sample.load for sample in samples)

    def is_busy(self) -> bool:
        return self.since(clock() - RECENT_SECONDS) > BUSY_LOAD

    def has_memory_for_a_copy(self) -> bool:
        return free_memory() - CLUSTER_BYTES > self._reserved_bytes


def most_clusters() -> int:
    """Return how many clusters this machine could carry if it had nothing else to do."""
    per_core = CLUSTERS_PER_CORE if _has_every_core() else UNMEASURED_CLUSTERS_PER_CORE
    by_cores = int(per_core * own_limits.cores())
    by_memory = free_memory() // 2 // CLUSTER_BYTES
    return max(1, min(by_cores, by_memory))


def _has_every_core() -> bool:
    return own_limits.cores() >= (os.cpu_count() or 1)


def _sample() -> _Sample:
    # The fourth field is the number of runnable threads, which includes this one, and the total.
    runnable, _, _total = Path("/proc/loadavg").read_text().split()[3].partition("/")
    return _Sample(clock(), (int(runnable) - 1) / (os.cpu_count() or 1))
