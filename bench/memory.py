"""Memory of several processes together: the greatest sum of their shares, sampled.

A process' share (PSS) counts a page that n processes share as 1/n in each, so a sum counts no page
twice. Where PSS cannot be read, the share is the unshared memory (USS), or else the resident memory
(RSS).
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import psutil

#: The minimum of seconds between two samples, and of the share of time without sampling. A sample
#: of a process with 1 GB takes some 10 ms.
SAMPLE_SECONDS, UNDISTURBED = 0.1, 0.95


@dataclass
class Peak:
    """The greatest sum so far, in bytes."""

    size: int = 0


def share(process: psutil.Process) -> int:
    """Return a process' memory in bytes; 0 if it has ended."""
    with suppress(psutil.NoSuchProcess, psutil.ZombieProcess, FileNotFoundError):
        try:
            memory = process.memory_full_info()
        except psutil.AccessDenied:
            memory = process.memory_info()
        for kind in ("pss", "uss", "rss"):
            if getattr(memory, kind, 0):
                return int(getattr(memory, kind))
    return 0


def tree(pid: int) -> list[psutil.Process]:
    """Return a process and all its descendants; none if it has ended."""
    with suppress(psutil.NoSuchProcess):
        top = psutil.Process(pid)
        return [top, *top.children(recursive=True)]
    return []


def processes_naming(*texts: str) -> list[psutil.Process]:
    """Return the processes with one of these texts in their command line.

    This process and its ancestors are left out.
    """
    above = {process.pid for process in [psutil.Process(), *psutil.Process().parents()]}
    matching = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            words = " ".join(process.cmdline())
            if process.pid not in above and any(text in words for text in texts):
                matching.append(process)
    return matching


def total(processes: Iterable[psutil.Process]) -> int:
    return sum(map(share, processes))


@contextmanager
def sample(processes: Callable[[], Iterable[psutil.Process]]) -> Iterator[Peak]:
    """Sample the memory of the ``processes`` until the end of the block; yield the peak."""
    peak, done = Peak(), threading.Event()

    def run() -> None:
        while True:
            began = time.thread_time()
            peak.size = max(peak.size, total(processes()))
            took = time.thread_time() - began  # not the clock's time, which grows with the load
            if done.wait(max(SAMPLE_SECONDS, took * UNDISTURBED / (1 - UNDISTURBED))):
                return

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    try:
        yield peak
    finally:
        done.set()
        thread.join()
