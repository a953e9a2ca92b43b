"""Sample the total memory use of a group of processes to find its peak.

We use the proportional set size (PSS), which divides each shared page among the processes that use
it so that nothing is counted twice. If PSS is unavailable, we fall back to USS and then RSS.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import psutil

#: The minimum interval between samples, and the minimum fraction of time that the sampler is idle.
#: Sampling a 1 GB process takes about 10 ms.
SAMPLE_SECONDS, UNDISTURBED = 0.1, 0.95


@dataclass
class Peak:
    """The highest total memory use so far, and the highest RSS of any one process, in bytes."""

    size: int = 0
    largest: int = 0


def share(process: psutil.Process) -> int:
    """Return a process's memory use in bytes, or 0 if it has exited."""
    with suppress(psutil.NoSuchProcess, psutil.ZombieProcess, FileNotFoundError):
        try:
            memory = process.memory_full_info()
        except psutil.AccessDenied:
            memory = process.memory_info()
        for kind in ("pss", "uss", "rss"):
            if getattr(memory, kind, 0):
                return int(getattr(memory, kind))
    return 0


def peak_rss(pid: int) -> int:
    """Return the highest RSS that a process has ever had, in bytes, or 0 if it has exited."""
    with suppress(FileNotFoundError, ProcessLookupError), open(f"/proc/{pid}/status", "rb") as file:
        return next((int(line.split()[1]) * 1024 for line in file if line.startswith(b"VmHWM:")), 0)
    return 0


def tree(pid: int) -> list[psutil.Process]:
    """Return a process and all its descendants, or an empty list if it has exited."""
    with suppress(psutil.NoSuchProcess):
        top = psutil.Process(pid)
        return [top, *top.children(recursive=True)]
    return []


def processes_matching(*texts: str) -> list[psutil.Process]:
    """Return the processes whose command line contains any of the given strings.

    The current process and its ancestors are excluded.
    """
    above = {process.pid for process in [psutil.Process(), *psutil.Process().parents()]}
    matching = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            words = " ".join(process.cmdline())
            if process.pid not in above and any(text in words for text in texts):
                matching.append(process)
    return matching


def shares(processes: Iterable[psutil.Process]) -> dict[int, int]:
    """Return each process's memory use in bytes, keyed by process ID."""
    return {process.pid: share(process) for process in processes}


@contextmanager
def sample(
    processes: Callable[[], Iterable[psutil.Process]], baseline: dict[int, int] | None = None
) -> Iterator[Peak]:
    """Sample memory use in the background, yielding a Peak that is kept up to date.

    If ``baseline`` is an earlier result of `shares`, only each process's growth is counted.
    """
    before = baseline or {}
    peak, done = Peak(), threading.Event()

    def run() -> None:
        while True:
            began = time.thread_time()
            sizes = shares(processes())
            growth = (size - before.get(pid, 0) for pid, size in sizes.items())
            peak.size = max(peak.size, sum(size for size in growth if size > 0))
            peak.largest = max([peak.largest, *map(peak_rss, sizes)])
            # Use CPU time, because wall time grows with the load.
            took = time.thread_time() - began
            if done.wait(max(SAMPLE_SECONDS, took * UNDISTURBED / (1 - UNDISTURBED))):
                return

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    try:
        yield peak
    finally:
        done.set()
        thread.join()
