"""A host's jobs by its disk, which outranks a Redis that has returned older or empty."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from wc.jobs import tombstones
from wc.jobs.folder import folders
from wc.jobs.spec import JobSpec, SpecError


def lost(jobs: Path, registered: Sequence[JobSpec]) -> list[JobSpec]:
    """Return the jobs in the folder ``jobs`` that the driver has yet to register in Redis."""
    known = {spec.name for spec in registered} | tombstones.read(jobs).keys()
    found = []
    for folder in folders(jobs):
        if folder.name not in known:
            with suppress(SpecError):  # the driver refuses it, too
                found += [spec] if (spec := folder.spec()) else []
    return found


def current(jobs: Path, registered: Sequence[JobSpec]) -> list[JobSpec]:
    """Return the registered and the lost jobs, without deleted ones, oldest first."""
    deleted = tombstones.read(jobs)
    kept = [spec for spec in registered if spec.name not in deleted]
    return sorted([*kept, *lost(jobs, registered)], key=lambda spec: spec.created)
