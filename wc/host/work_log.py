"""Log the work that each worker does, for use in `fab status`, summaries and charts.

A worker appends one line per batch of splits. To keep the file small, it periodically replaces
older lines with per-job totals. The log is only informational, so it is never synced to disk and
errors are ignored. It is a file because Redis would lose the statistics whenever it is killed.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from faultline_common.files import atomic_file
from wc.host import worker_files

#: How many individual batches and per-job totals to keep.
BATCHES, JOBS = 200, 100
SUFFIX = ".work"


class Work(NamedTuple):
    """Statistics for one batch of splits, or for several batches combined.

    ``ended`` is the Unix time at which the batch finished. It is 0 for combined batches.
    """

    job: str
    ended: float = 0.0
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    splits: int = 0
    bytes: int = 0


_DECODER, _ENCODER = msgspec.json.Decoder(Work), msgspec.json.Encoder()


class WorkLog:
    """The log for one worker, such as worker-0. No other process writes to it."""

    def __init__(self, jobs: Path, worker: str) -> None:
        self._path = jobs / worker_files.FOLDER / f"{worker}{SUFFIX}"
        self._added = 0

    def add(self, work: Work) -> None:
        with suppress(OSError):
            if self._added % BATCHES == 0:
                rows = _read(self._path)
                rows[:-BATCHES] = list(totals(rows[:-BATCHES]).values())[-JOBS:]
                atomic_file.write(self._path, _ENCODER.encode_lines(rows), durable=False)
            self._added += 1
            with self._path.open("ab", buffering=0) as file:
                file.write(_ENCODER.encode_lines([work]))


def read(jobs: Path) -> dict[str, list[Work]]:
    """Return the log entries for each worker on this host, oldest first."""
    return {p.stem: _read(p) for p in sorted((jobs / worker_files.FOLDER).glob(f"*{SUFFIX}"))}


def of_job(jobs: Path, job: str) -> dict[str, Work]:
    """Return the totals for each worker that contributed to a job."""
    sums = {worker: totals(rows) for worker, rows in read(jobs).items()}
    return {worker: by_job[job] for worker, by_job in sums.items() if job in by_job}


def totals(rows: Iterable[Work]) -> dict[str, Work]:
    """Return the totals for each job, with the most recently active job last."""
    batches: dict[str, list[Work]] = {}
    for row in rows:
        batches[row.job] = batches.pop(row.job, [])
        batches[row.job].append(row)
    columns = {job: list(zip(*of_one, strict=True))[2:] for job, of_one in batches.items()}
    return {job: Work(job, 0.0, *map(sum, numbers)) for job, numbers in columns.items()}


def _read(path: Path) -> list[Work]:
    rows = []
    with suppress(OSError):
        for line in path.read_bytes().splitlines():
            with suppress(msgspec.DecodeError):  # a full disk can leave a partial line
                rows.append(_DECODER.decode(line))
    return rows
