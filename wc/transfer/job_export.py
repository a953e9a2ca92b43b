"""Export a replica's jobs to a state file (see wc/crdt/state_export.py)."""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing
from pathlib import Path

from faultline_common.files import atomic_file
from faultline_common.wording import plural
from wc.backends.redis.replica import Replica
from wc.crdt.state_export import OriginExport
from wc.crdt.state_file import JobRecord, StateError, Writer
from wc.jobs.spec import JobSpec
from wc.protocol.replies import ExportReply


def export(replica: Replica, job: str, out: Path) -> ExportReply:
    """Export one job, or all jobs if ``job`` is empty.

    ``out`` is created atomically with mode 0600.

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
            with closing(Writer(Path(file.name))) as writer:
                dots = sum(write_job(writer, replica, spec) for spec in specs)
                writer.finish()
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


def write_job(writer: Writer, replica: Replica, spec: JobSpec, *, as_stored: bool = False) -> int:
    """Write one job to a state file, and return the number of splits that were written."""
    writer.write(JobRecord(spec.name, spec.to_json()))
    store = replica.job(spec.name)
    return sum(OriginExport(writer, store, origin, as_stored).write() for origin in spec.origins)
