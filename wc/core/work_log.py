"""Each worker's log of the batches that it has counted, for `status`, summaries and charts.

A worker appends a line for each batch. From time to time it sums up the older lines by job, so the
file stays small. The log informs people alone: errors are ignored, and nothing is flushed.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from wc.core import worker_files
from wc.core.files import atomic_file

#: Number of latest batches that stay by themselves, and of latest jobs whose sums stay.
BATCHES, JOBS = 200, 100
SUFFIX = ".work"


class Work(NamedTuple):
    """A batch that ``ended`` then, in seconds since the epoch; or with 0 a sum of batches."""

    job: str
    ended: float = 0.0
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    splits: int = 0
    bytes: int = 0


_DECODER, _ENCODER = msgspec.json.Decoder(Work), msgspec.json.Encoder()


class WorkLog:
    """The log of ``worker``, such as worker-0. Only that worker writes it."""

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
    """Return the logs of a host by worker, the oldest work first."""
    return {p.stem: _read(p) for p in sorted((jobs / worker_files.FOLDER).glob(f"*{SUFFIX}"))}


def of_job(jobs: Path, job: str) -> dict[str, Work]:
    """Return the sum of each worker that has counted for a job."""
    sums = {worker: totals(rows) for worker, rows in read(jobs).items()}
    return {worker: by_job[job] for worker, by_job in sums.items() if job in by_job}


def totals(rows: Iterable[Work]) -> dict[str, Work]:
    """Return the sum of each job; the job with the latest work is last."""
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
            with suppress(msgspec.DecodeError):  # half a line, on a full disk
                rows.append(_DECODER.decode(line))
    return rows
