"""Compute per-worker statistics from the batch logs (see wc/host/work_log.py)."""

from __future__ import annotations

import shutil
import textwrap
from collections.abc import Iterable, Sequence
from statistics import median
from typing import NamedTuple, TextIO, TypedDict

from faultline.cluster.runs.host_measurements import RunData
from faultline_common.reporting.formats import columns, format_size
from wc.protocol.replies import Snapshot

#: While a job is running, throughput is measured over this many seconds.
RECENT_SECONDS = 10.0
#: The fault column is not wrapped if that would make it narrower than this.
MIN_FAULT_WIDTH = 16


class Batch(NamedTuple):
    """One entry in a worker's batch log."""

    job: str
    ended: float
    seconds: float
    cpu_seconds: float
    splits: int
    bytes: int


class Worker(TypedDict):
    """A worker's statistics for one job.

    `speed` and `cpu` describe the last 10 seconds of a running job, or the whole of a finished job.
    Values that were not measured are None.
    """

    #: The host that the worker runs on.
    host: str
    #: The name of the worker, such as `worker-0`.
    name: str
    #: The number of splits that the worker has counted.
    splits: int | None
    #: The throughput in bytes per second, excluding idle time.
    speed: float | None
    #: The CPU usage in percent of one core, excluding idle time.
    cpu: float | None
    #: The resident memory in bytes.
    memory: int | None
    #: A description of each fault that affects the worker, or that did so during a recorded job.
    faults: list[str]


def of_snapshot(host: str, snapshot: Snapshot, job: str, *, has_ended: bool) -> list[Worker]:
    """Return statistics for the workers in a host's snapshot.

    The statistics show the current throughput for a running job, or the average throughput for a
    finished job.
    """
    workers = []
    for process in snapshot["processes"]:
        if not (name := process["name"]).startswith("worker-"):
            continue
        log = [Batch(*row) for row in (snapshot["work"] or {}).get(name, ()) if row[0] == job]
        # Injecting or healing a fault changes the throughput, so ignore earlier batches.
        changes = (f["ended"] or f["began"] for f in snapshot["past_faults"] if f["target"] == name)
        since = max([snapshot["at"] - RECENT_SECONDS, *changes])
        faults = [fault["text"] for fault in snapshot["faults"] if fault["target"] == name]
        worker = _worker(host, name, log, process["memory"], faults)
        if snapshot["work"] is None:
            worker["splits"] = None
        if not has_ended:  # use medians, because running this command slows down a few batches
            recent = [batch for batch in log if batch.ended > since and batch.seconds]
            worker["speed"] = _median(batch.bytes / batch.seconds for batch in recent)
            worker["cpu"] = _median(100 * batch.cpu_seconds / batch.seconds for batch in recent)
        workers.append(worker)
    return workers


def of_run(run: RunData) -> list[Worker]:
    """Return worker statistics for a finished job from all reachable hosts."""
    workers = []
    for host, answer in run.work.items():
        work, memory = answer["work"], answer["memory"]
        for name in sorted(work | memory, key=lambda name: (len(name), name)):
            log = [Batch(*work[name])] if name in work else []
            workers.append(_worker(host, name, log, memory.get(name), run.faults(host, name)))
    # The logs may no longer cover an old job.
    return workers if any(worker["splits"] for worker in workers) else []


def _worker(
    host: str, name: str, log: Sequence[Batch], memory: int | None, faults: list[str]
) -> Worker:
    seconds, cpu = sum(batch.seconds for batch in log), sum(batch.cpu_seconds for batch in log)
    return Worker(
        host=host,
        name=name,
        splits=sum(batch.splits for batch in log),
        speed=sum(batch.bytes for batch in log) / seconds if seconds else None,
        cpu=100 * cpu / seconds if cpu and seconds else None,
        memory=memory,
        faults=faults,
    )


def _median(values: Iterable[float]) -> float | None:
    return median([*values] or [0.0]) or None


def lines(workers: Sequence[Worker], out: TextIO | None = None) -> list[str]:
    """Format the worker table. Returns an empty list if there are no workers.

    If ``out`` is a terminal, long fault descriptions wrap within their column.
    """
    if not workers:
        return []
    rows = [
        (
            f"{worker['host']} {worker['name']}",
            "?" if worker["splits"] is None else f"{worker['splits']:,}",
            "-" if worker["speed"] is None else f"{format_size(worker['speed'])}/s",
            "-" if worker["cpu"] is None else f"{worker['cpu']:.0f}%",
            "-" if worker["memory"] is None else f"{worker['memory'] / 1e6:.0f} MB",
            "; ".join(worker["faults"]),
        )
        for worker in workers
    ]
    heading = ("worker", "splits", "throughput", "CPU", "memory", "fault")
    table = columns([heading, *rows], "<>>>><")
    start, width = table[0].index("fault"), shutil.get_terminal_size().columns
    if not (out and out.isatty()) or width - start < MIN_FAULT_WIDTH:
        return table
    wrapper = textwrap.TextWrapper(width, subsequent_indent=" " * start, break_on_hyphens=False)
    return [line for row in table for line in wrapper.wrap(row)]
