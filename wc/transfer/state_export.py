"""Export a replica's jobs to a state file (wc/transfer/state_file.py).

The replica can stay in use during an export. Its sets of applied and retracted splits only grow, so
at worst the file is missing the latest changes. However, the compacted counts must match their
metadata. If compaction runs during the export, the file may contain both the old and the new
compacted counts, which readers merge in order.
"""

from __future__ import annotations

import json
import os
import sqlite3
from contextlib import closing
from pathlib import Path

from faultline_common.files import atomic_file
from faultline_common.wording import plural
from wc.backends.redis.replica import Replica
from wc.counts.compressed import is_damaged
from wc.crdt import bitmap
from wc.crdt.batching import batches
from wc.crdt.dot_sets import DotSets
from wc.jobs.spec import JobSpec
from wc.protocol.replies import ExportReply
from wc.transfer.state_file import (
    Base,
    DeadSplit,
    Dots,
    JobRecord,
    ManifestCopy,
    RetractedDots,
    Seal,
    StateError,
    Writer,
)

#: The maximum number of attempts to export an origin whose base keeps changing.
TRIES = 10


def export(replica: Replica, job: str, out: Path) -> ExportReply:
    """Export one job, or all jobs if ``job`` is empty.

    ``out`` is created atomically with mode 0600. Return a dict with the keys "replica", "jobs",
    "dots", "bytes" and "without_deltas". "dots" is the number of splits exported, including
    compacted ones. "without_deltas" lists the jobs that were skipped because they store no deltas.

    Raises StateError if a job cannot be exported or ``out`` cannot be written. Raises Unavailable
    if the replica does not respond, or Rejected if it returns an error.
    """
    matching = _specs(replica, job)
    specs = [spec for spec in matching if spec.has_deltas]
    without = [spec.name for spec in matching if not spec.has_deltas]
    if job and without:
        raise StateError(
            f"Cannot export job {job} because it was started with --commit {matching[0].commit}. "
            "That mode only stores totals, which cannot be merged. Nothing was written."
        )
    for spec in specs:
        if lost := replica.job(spec.name).status(spec.origins).lost:
            raise StateError(
                f"Replica {replica.name} has lost the counts for {plural(lost, 'split')} in job "
                f"{spec.name}, so nothing was exported. "
                f"Run `fab read-repair --job {spec.name}` and try again."
            )
    try:
        if out.is_symlink() or (out.exists() and not out.is_file()):
            raise StateError(f"Cannot write {out} because it is a symlink or not a regular file.")
        with atomic_file.replacing(out, mode=0o600) as file:
            dots = _write(Path(file.name), replica, specs)
            size = os.fstat(file.fileno()).st_size
    except (OSError, sqlite3.Error) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise StateError(f"Cannot write {out}: {reason}") from None
    return {
        "replica": replica.name,
        "jobs": [spec.name for spec in specs],
        "dots": dots,
        "bytes": size,
        "without_deltas": without,
    }


def _specs(replica: Replica, job: str) -> list[JobSpec]:
    specs = replica.registry.jobs()
    matching = [spec for spec in specs if job in ("", spec.name)]
    if not matching and (reason := replica.registry.unreadable().get(job)):
        raise StateError(reason)
    if not specs:
        raise StateError(f"Replica {replica.name} has no jobs to export.")
    if not matching:
        latest = ", ".join(spec.name for spec in specs[-5:])
        raise StateError(f"Replica {replica.name} has no job named {job!r}. Recent jobs: {latest}.")
    return matching


def _write(path: Path, replica: Replica, specs: list[JobSpec]) -> int:
    with closing(Writer(path)) as writer:
        dots = sum(write_job(writer, replica, spec) for spec in specs)
        writer.finish()
    return dots


def write_job(writer: Writer, replica: Replica, spec: JobSpec, *, as_stored: bool = False) -> int:
    """Write one job to a state file, and return the number of splits that were written.

    If ``as_stored`` is true, compressed counts stay compressed, and corrupt counts are left out.
    """
    writer.write(JobRecord(spec.name, spec.to_json()))
    return sum(_Origin(writer, replica, spec.name, o, as_stored).write() for o in spec.origins)


class _Origin:
    """The exporter for one host's share of a job."""

    def __init__(
        self, writer: Writer, replica: Replica, job: str, origin: str, as_stored: bool
    ) -> None:
        self._writer = writer
        self._as_stored = as_stored
        self._replica = replica
        self._store = replica.job(job)
        self._job = job
        self._origin = origin
        self._written = bytearray()  # dots that are in the file

    def write(self) -> int:
        """Write the host's splits to the state file and return how many were exported."""
        job, origin = self._job, self._origin
        status = self._store.status([origin]).origins[origin]
        if status.total is not None:
            seal = Seal(job, origin, status.total, status.revision, status.retracted_total)
            self._writer.write(seal)
        copy = self._store.manifest_copy(origin)
        if copy is not None:
            self._writer.write(ManifestCopy(job, origin, copy[1]))
        for _ in range(TRIES):
            dots = self._store.dot_sets(origin)
            # Write the counts for retracted dots first. The base may include them, and a replica
            # that has retracted one needs its counts before it can accept the base.
            self._write_dots(bitmap.intersection([dots.applied, dots.retracted]), retracted=True)
            if not self._write_base(dots):
                continue
            above = bitmap.difference(dots.applied, bitmap.bits_up_to(dots.through))
            self._write_dots(bitmap.difference(above, dots.retracted), retracted=False)
            if self._store.dot_sets(origin).through == dots.through:
                break
        else:
            raise StateError(
                f"{self._replica.name}: Cannot export job {job} because the counts from {origin} "
                "are being compacted. Try again."
            )
        if any(dots.retracted):
            self._writer.write(RetractedDots(job, origin, dots.retracted))
        for dot, error in self._store.dead().items():
            if dot.startswith(f"{origin}/"):
                seq = int(dot.removeprefix(f"{origin}/"))
                self._writer.write(DeadSplit(job, origin, seq, json.dumps(error)))
        return bitmap.count(self._written)

    def _write_base(self, dots: DotSets) -> bool:
        """Write the compacted counts. Return False if they changed after ``dots`` was read."""
        if not dots.through:
            return True
        current, packed = self._store.base(self._origin)
        if packed is None or current.base != dots.base:
            return False
        if self._as_stored and is_damaged(packed):
            return True
        job, origin = self._job, self._origin
        self._writer.write(Base(job, origin, dots.through, dots.excluded, dots.base_digest, packed))
        self._written = bytearray(bitmap.union([self._written, bitmap.bits_up_to(dots.through)]))
        return True

    def _write_dots(self, bits: bytes, *, retracted: bool) -> None:
        """Write the counts for each split in the bitmap ``bits``.

        A split is skipped if it was already written or its counts are unavailable.
        """
        seqs = list(bitmap.members(bitmap.difference(bits, self._written)))

        def fetch(batch: list[int]) -> list[bytes | None]:
            read = (
                self._store.contents
                if retracted or not self._as_stored
                else self._store.stored_deltas
            )
            found = read(self._origin, batch)
            return [None if self._as_stored and one and is_damaged(one) else one for one in found]

        for deltas in batches(seqs, fetch):
            self._writer.write(Dots(self._job, self._origin, retracted, tuple(deltas)))
            for seq, _ in deltas:
                bitmap.add(self._written, seq)
