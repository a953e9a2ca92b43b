"""Compute per-worker statistics from the batch logs (see wc/host/work_log.py)."""

from __future__ import annotations

import shutil
import textwrap
from collections.abc import Mapping, Sequence
from statistics import median
from typing import TYPE_CHECKING, TextIO, TypedDict

from faultline.cluster.runs.host_measurements import RunData
from faultline_common.reporting.formats import columns, format_size
from wc.protocol.host_state import Work

if TYPE_CHECKING:
    from provision.agent.snapshot import HostSnapshot

#: While a job is running, throughput is measured over this many seconds.
RECENT_SECONDS = 10.0
#: A worker is called a straggler if its throughput is below this fraction of the others'.
STRAGGLER_FRACTION = 0.85
#: The fault column is not wrapped if that would make it narrower than this.
MIN_FAULT_WIDTH = 16


class Worker(TypedDict):
    """A worker's statistics for one job.

    `speed` and `cpu` describe the last 10 seconds of a running job, or the whole of a finished job.
    While a fault is active on the worker, they only cover the time since it began. Values that were
    not measured are None.
    """

    #: The host that the worker runs on.
    host: str
    #: The name of the worker, such as `worker-0`.
    name: str
    #: The number of splits that the worker has counted.
    splits: int
    #: The throughput in bytes per second, excluding idle time.
    speed: float | None
    #: The CPU usage in percent of one core, excluding idle time.
    cpu: float | None
    #: The resident memory in bytes.
    memory: int | None
    #: A description of each fault that affects the worker, or that did so during a recorded job.
    faults: list[str]


def of_snapshot(
    host: str,
    snapshot: HostSnapshot,
    logs: Mapping[str, Sequence[Work]],
    job: str,
    *,
    has_ended: bool,
) -> list[Worker]:
    """Return statistics for the workers in a host's snapshot, given their ``logs``.

    The statistics show the current throughput for a running job, or the average throughput for a
    finished job.
    """
    workers = []
    for process in snapshot.processes:
        name = process["name"]
        if not name.startswith("worker-"):
            continue

        batches = [batch for batch in logs.get(name, ()) if batch.job == job]
        faults = [
            fault.text for fault in snapshot.faults if fault.target == name and not fault.has_fired
        ]
        worker = _averages(host, name, batches, process["memory"], faults)

        changed_at = _last_change(snapshot, name)
        if not has_ended:
            _use_current_rates(worker, batches, max(snapshot.at - RECENT_SECONDS, changed_at))
        elif faults and any(batch.ended <= changed_at for batch in batches):
            _use_current_rates(worker, batches, changed_at)  # to match the fault on the same row
        workers.append(worker)
    return workers


def _last_change(snapshot: HostSnapshot, worker: str) -> float:
    """Return the Unix time at which a fault on a worker last began or ended, or 0."""
    faults = [fault for fault in snapshot.past_faults if fault["target"] == worker]
    return max((fault["ended"] or fault["began"] for fault in faults), default=0.0)


def _use_current_rates(worker: Worker, batches: Sequence[Work], since: float) -> None:
    """Replace a worker's average speed and CPU usage with those of its recent batches."""
    recent = [batch for batch in batches if batch.ended > since and batch.seconds]

    # Use medians, because running this command slows down a few batches.
    worker["speed"] = _median([batch.bytes / batch.seconds for batch in recent])
    worker["cpu"] = _median([100 * batch.cpu_seconds / batch.seconds for batch in recent])


def _median(values: Sequence[float]) -> float | None:
    """Return the median, or None if there are no values or it is too small to measure."""
    if not values:
        return None
    return median(values) or None


def of_run(run: RunData) -> list[Worker]:
    """Return a finished job's statistics for each worker, or [] if no work was logged."""
    workers = []
    for host, reply in run.work.items():
        totals_by_worker = reply["work"]
        memory_by_worker = reply["memory"]
        names = totals_by_worker.keys() | memory_by_worker.keys()

        # Sort by length first, so that worker-10 comes after worker-9.
        for name in sorted(names, key=lambda name: (len(name), name)):
            batches = []
            if name in totals_by_worker:  # The host has added up the worker's batches into one.
                batches.append(totals_by_worker[name])
            memory = memory_by_worker.get(name)
            workers.append(_averages(host, name, batches, memory, run.faults(host, name)))

    # The logs may no longer cover an old job.
    has_statistics = any(worker["splits"] for worker in workers)
    return workers if has_statistics else []


def _averages(
    host: str, name: str, batches: Sequence[Work], memory: int | None, faults: list[str]
) -> Worker:
    """Return a worker's statistics, averaged over all of the given batches."""
    seconds = sum(batch.seconds for batch in batches)
    cpu_seconds = sum(batch.cpu_seconds for batch in batches)
    counted_bytes = sum(batch.bytes for batch in batches)
    return Worker(
        host=host,
        name=name,
        splits=sum(batch.splits for batch in batches),
        speed=counted_bytes / seconds if seconds else None,
        cpu=100 * cpu_seconds / seconds if cpu_seconds and seconds else None,
        memory=memory,
        faults=faults,
    )


def slowest(workers: Sequence[Worker]) -> list[Worker]:
    """Return the stragglers, starting with the slowest.

    Speeds vary by chance, so there are only stragglers if a fault has slowed a worker down. Any
    worker that is slower still is then a straggler too, such as one whose fault has just healed.
    """
    measured = sorted((worker for worker in workers if worker["speed"]), key=_speed)
    limit = STRAGGLER_FRACTION * _normal_speed(measured)
    slowed = [worker for worker in measured if worker["faults"] and _speed(worker) < limit]
    return [worker for worker in measured if slowed and _speed(worker) <= _speed(slowed[-1])]


def stragglers(workers: Sequence[Worker]) -> list[str]:
    """Return a sentence about each straggler."""
    slow = slowest(workers)
    normal_speed = _normal_speed([worker for worker in workers if worker not in slow])
    return [
        f"{worker['host']} {worker['name']} is a straggler,"
        f" at {_speed(worker) / normal_speed:.0%} of the others' speed."
        for worker in slow
    ]


def _speed(worker: Worker) -> float:
    return worker["speed"] or 0.0


def _normal_speed(workers: Sequence[Worker]) -> float:
    """Return the median speed of the workers that have no fault, or 0 if it is unknown."""
    speeds = [worker["speed"] for worker in workers if worker["speed"] and not worker["faults"]]
    return _median(speeds) or 0.0


def lines(workers: Sequence[Worker], out: TextIO | None = None) -> list[str]:
    """Format the worker table. Returns an empty list if there are no workers.

    If ``out`` is a terminal, long fault descriptions wrap within their column.
    """
    if not workers:
        return []

    heading = ("worker", "splits", "throughput", "CPU", "memory", "fault")
    table = columns([heading, *map(_cells, workers)], "<>>>><")
    if out and out.isatty():
        table = _wrap_fault_column(table)

    end_of_cpu_column = table[0].index("CPU") + len("CPU")
    return ["while counting:".rjust(end_of_cpu_column), *table]


def _cells(worker: Worker) -> tuple[str, ...]:
    """Format a worker's row of the table."""
    name = f"{worker['host']} {worker['name']}"
    splits = f"{worker['splits']:,}"
    speed = "-" if worker["speed"] is None else f"{format_size(worker['speed'])}/s"
    cpu = "-" if worker["cpu"] is None else f"{worker['cpu']:.0f}%"
    memory = "-" if worker["memory"] is None else f"{worker['memory'] / 1e6:.0f} MB"
    return name, splits, speed, cpu, memory, "; ".join(worker["faults"])


def _wrap_fault_column(table: list[str]) -> list[str]:
    """Wrap the table's last column at the edge of the terminal, if there is enough room."""
    column_start = table[0].index("fault")
    width = shutil.get_terminal_size().columns
    if width - column_start < MIN_FAULT_WIDTH:
        return table

    indent = " " * column_start
    wrapper = textwrap.TextWrapper(width, subsequent_indent=indent, break_on_hyphens=False)
    return [line for row in table for line in wrapper.wrap(row)]
