"""Record a solution's job as a run, so that `fab timeline` can plot it like any other."""

from __future__ import annotations

import time
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Mapping
from math import ceil
from typing import Any, TypedDict

from faultline.cluster.faults import past_faults
from faultline.cluster.jobs.progress.run_recording import save_run
from faultline.cluster.runs import events, stream_recovery
from faultline.cluster.runs.events import Event
from faultline.cluster.runs.per_second import (
    Row,
    csv_text,
    latency_columns,
    merge_histograms,
    per_second_table,
)
from faultline.cluster.runs.run_folders import VERDICT, RunFolders
from faultline.course.solution.drivers import Drivers
from faultline.course.solution.host.records import Plan
from faultline.course.solution.host.requests import JournalSummary, ReadJournal
from faultline.history.verdict import VALID
from provision.connect.hosts import results_or_raise
from provision.inventory.schema import Host

MICROSECONDS_PER_SECOND = 1e6


class SolutionFigures(TypedDict):
    """The statistics of a solution's job. `StreamResult` describes the keys."""

    complete: bool
    files: int
    seconds: float
    rate: float
    latency: dict[str, float | None]
    recoveries: list[dict[str, Any]]


class RecordedJob(SolutionFigures):
    """A job's statistics, with its name and the path of its run."""

    job: str
    run: str


class _Timings:
    """When a job's files were due and when they were acknowledged, as Unix times.

    A file's latency runs from when it was due until its stream entry was acknowledged.
    """

    def __init__(self, plan: Plan, journals: Mapping[str, JournalSummary]) -> None:
        self.start = min(journal.began_at or plan.created for journal in journals.values())
        self.end = max(journal.finished_at or time.time() for journal in journals.values())
        self.has_finished = all(journal.finished_at for journal in journals.values())
        self.due: list[float] = []
        self.acknowledged: list[float] = []
        #: A histogram of the latencies of the files that were acknowledged in each second.
        self.latencies: defaultdict[int, Counter[str]] = defaultdict(Counter)

        for origin, journal in journals.items():
            began_at = journal.began_at or self.start
            for position, file in enumerate(plan.files[origin][: journal.added]):
                self._add_file(began_at + file.seconds, journal.acknowledged_at.get(position))

        self.due.sort()
        self.acknowledged.sort()

    def _add_file(self, due_at: float, acknowledged_at: float | None) -> None:
        self.due.append(due_at)
        if acknowledged_at is None:
            return

        self.acknowledged.append(acknowledged_at)
        second = ceil(acknowledged_at - self.start)
        microseconds = max(1, round(MICROSECONDS_PER_SECOND * (acknowledged_at - due_at)))
        self.latencies[second][str(microseconds)] += 1

    @property
    def seconds(self) -> float:
        return self.end - self.start

    def files_left(self, at: float) -> int:
        """Return how many of the job's files were still to be acknowledged at a given time."""
        return len(self.due) - bisect_right(self.acknowledged, at)

    def samples(self) -> list[Row]:
        """Return a measurement for each second, like those that faultline's own drivers take."""
        rows: list[Row] = [{"at": self.start}]
        last_second = max(1, ceil(self.seconds))
        for second in range(1, last_second + 1):
            at = min(self.end, self.start + second)
            files_due = bisect_right(self.due, at)
            rows.append(
                {
                    "at": at,
                    "due": files_due,
                    "injected": files_due,
                    "committed": bisect_right(self.acknowledged, at),
                    "latency": {"total": self.latencies[second]},
                }
            )
        return rows


def record_so_far(drivers: Drivers, plan: Plan) -> str:
    """Record a job that may still be running, and return the path of its run."""
    state = drivers.read_job()
    is_complete = state is not None and state.complete
    return record(drivers, plan, is_complete=is_complete)["run"]


def record(drivers: Drivers, plan: Plan, *, is_complete: bool) -> RecordedJob:
    """Record a job as a run, and return its statistics."""
    timings = _Timings(plan, drivers.ask_all(ReadJournal()))
    table = per_second_table({drivers.inventory.hosts[0].name: timings.samples()})
    faults = _fault_events(drivers, timings)

    figures = SolutionFigures(
        complete=is_complete,
        files=len(timings.acknowledged),
        seconds=timings.seconds,
        rate=len(timings.acknowledged) / timings.seconds,
        latency=latency_columns(merge_histograms(timings.latencies.values())),
        recoveries=[],
    )
    if plan.kind != "job":
        figures["recoveries"] = stream_recovery.recoveries(table, faults, timings.start)

    facts = {
        "name": plan.name,
        "kind": "job" if plan.kind == "job" else "stream",
        "unit": "file",
        "start": timings.start,
        "end": timings.end,
        "ended": timings.has_finished,
        "inputs": len(timings.due),
        "figures": figures,
        "options": {"created": plan.created, "input": plan.pattern},
    }
    files = {"samples.csv": csv_text(table)}

    inventory = drivers.inventory
    runs = RunFolders(inventory.runs.folder)
    earlier = runs.latest_of(inventory.cluster.name, lambda name: name == plan.name)
    if earlier and earlier.verdict == VALID and not is_complete:
        files[VERDICT] = "{}"  # that verdict does not cover what has happened since

    path = save_run(inventory, facts, faults, files, solution=drivers.local_version)
    return {**figures, "job": plan.name, "run": str(path)}


def _fault_events(drivers: Drivers, timings: _Timings) -> list[Event]:
    """Return the faults that were active during a job, in the order in which they began."""

    def faults_on(host: Host) -> list[past_faults.PastFault]:
        folder = drivers.inventory.folder(host)
        return past_faults.history(drivers.connector(host), folder, timings.start)

    fault_events = []
    for host_faults in results_or_raise(drivers.each(faults_on)).values():
        for fault in host_faults:
            if fault["began"] <= timings.end:
                files_left = timings.files_left(fault["began"])
                fault_events.append(events.of_fault(fault, timings.end, files_left))
    return sorted(fault_events, key=lambda event: event["at"])
