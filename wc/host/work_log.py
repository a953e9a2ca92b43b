"""Log the work that each worker does, for use in `fab status`, summaries and charts.

A worker appends one line per batch of splits. To keep the file small, it periodically replaces
older lines with per-job totals. The log is only informational, so it is never synced to disk and
errors are ignored. It is a file because Redis would lose the statistics whenever it is killed.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec

from faultline_common.files import atomic_file, checked_json
from wc.host import worker_files
from wc.protocol.host_state import Work

#: How many individual batches to keep.
BATCHES = 200
#: How many per-job totals to keep.
JOBS = 100
SUFFIX = ".work"


_DECODER = msgspec.json.Decoder(Work)
_ENCODER = msgspec.json.Encoder()


class WorkLog:
    """The log for one worker, such as worker-0. No other process writes to it."""

    def __init__(self, jobs: Path, worker: str) -> None:
        self._path = jobs / worker_files.FOLDER / f"{worker}{SUFFIX}"
        self._added = 0

    def add(self, work: Work) -> None:
        """Append a batch to the log, which is condensed now and then."""
        with suppress(OSError):
            if self._added % BATCHES == 0:
                self._condense()
            self._added += 1
            with self._path.open("ab", buffering=0) as file:
                file.write(_line(work))

    def _condense(self) -> None:
        """Replace all but the latest batches with the totals of the most recent jobs."""
        rows = _read(self._path)
        latest_batches = rows[-BATCHES:]
        job_totals = list(totals(rows[:-BATCHES]).values())
        kept = job_totals[-JOBS:] + latest_batches
        atomic_file.write(self._path, b"".join(_line(work) for work in kept), durable=False)


def read(jobs: Path) -> dict[str, list[Work]]:
    """Return the log entries for each worker on this host, oldest first."""
    paths = sorted((jobs / worker_files.FOLDER).glob(f"*{SUFFIX}"))
    return {path.stem: _read(path) for path in paths}


def of_job(jobs: Path, job: str) -> dict[str, Work]:
    """Return the totals for each worker that contributed to a job."""
    by_worker = {}
    for worker, rows in read(jobs).items():
        if batches := [row for row in rows if row.job == job]:
            by_worker[worker] = _combined(job, batches)
    return by_worker


def totals(rows: Iterable[Work]) -> dict[str, Work]:
    """Return the totals for each job, with the most recently active job last."""
    by_job: dict[str, list[Work]] = {}
    for row in rows:
        batches = by_job.pop(row.job, [])  # adding the job again moves it to the end
        batches.append(row)
        by_job[row.job] = batches
    return {job: _combined(job, batches) for job, batches in by_job.items()}


def _combined(job: str, batches: list[Work]) -> Work:
    return Work(
        job,
        seconds=sum(batch.seconds for batch in batches),
        cpu_seconds=sum(batch.cpu_seconds for batch in batches),
        splits=sum(batch.splits for batch in batches),
        bytes=sum(batch.bytes for batch in batches),
    )


def _line(work: Work) -> bytes:
    return checked_json.add_checksum(_ENCODER.encode(work)) + b"\n"


def _read(path: Path) -> list[Work]:
    rows = []
    with suppress(OSError):
        for line in path.read_bytes().splitlines():
            with suppress(ValueError, msgspec.DecodeError):  # the line is partial or damaged
                rows.append(_DECODER.decode(checked_json.verified(line)))
    return rows
