"""Make one timeline for a `fab chaos` run, out of its faults, its reads and its jobs' own runs."""

from __future__ import annotations

import json
from bisect import bisect_left
from collections.abc import Sequence
from operator import itemgetter

from faultline.cluster.runs.events import Event, event, is_fault, of_fault
from faultline.cluster.runs.history_measurements import sample_table, witness_events
from faultline.cluster.runs.per_second import TableRow, csv_text
from faultline.cluster.runs.run_folders import EVENTS, SAMPLES, Run, RunFolders
from faultline.cluster.runs.violation_context import shifted
from faultline.history.recording import shifted_fault
from faultline.history.verdict import Verdict
from faultline.testing.chaos.word_count_check import CountHistory


class RunTimeline:
    """The timeline of a run that began at the Unix time ``start``."""

    def __init__(self, start: float) -> None:
        self._start = start
        self._job_events: list[Event] = []
        self._job_samples: list[tuple[float, list[TableRow]]] = []  # with each job's offset

    def absorb_jobs(self, runs: RunFolders, prefix: str) -> None:
        """Take over the measurements of the jobs whose names have a prefix, and delete their runs.

        Each of those runs shows only a part of the faults, and has a verdict of its own.
        """
        for run in reversed(runs.all(skip_newer=True)):
            if run.subject.startswith(prefix) and run.start >= self._start:
                with runs.as_owner():
                    self._absorb(run)
                runs.remove(run)

    def _absorb(self, run: Run) -> None:
        self._job_events += [event for event in run.read_events() if not is_fault(event)]
        self._job_samples.append((run.start - self._start, run.read_samples()))

    def files(self, history: CountHistory, verdict: Verdict, end: float) -> dict[str, str]:
        """Return the files that `fab timeline` draws, for a run that ended at a Unix time."""
        start = self._start
        reads = [shifted(read, start) for read in history.client_operations()]
        witness = [shifted(read, start) for read in verdict.witness]
        faults = [shifted_fault(fault, start) for fault in verdict.given.faults]

        events = [*self._job_events, *witness_events(witness)]
        events += [of_fault(fault, end) for fault in faults]
        for job in history.all("start"):
            events.append(event("jobs", "job started", f"{job.of} started", start + job.began))
        # Jobs that overlap have both recorded what happened meanwhile.
        lines = dict.fromkeys(json.dumps(event) for event in sorted(events, key=itemgetter("at")))

        table = self._with_job_samples(sample_table(reads, start, end))
        return {EVENTS: "".join(f"{line}\n" for line in lines), SAMPLES: csv_text(table)}

    def _with_job_samples(self, table: Sequence[TableRow]) -> list[TableRow]:
        """Add to each row what was measured in that second for the job that started last."""
        row_ends = [row["second"] or 0.0 for row in table]
        job_rows: dict[int, TableRow] = {}
        columns: TableRow = {}
        for offset, rows in self._job_samples:
            for row in rows:
                job_rows[bisect_left(row_ends, offset + (row["second"] or 0.0))] = row
                columns |= dict.fromkeys(row)
        # Both tables have the time and the latency, and those of the reads win.
        return [{**columns, **job_rows.get(index, {}), **row} for index, row in enumerate(table)]
