"""List a host's jobs, checking the disk as well as Redis because Redis can lose data."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from wc.jobs import tombstones
from wc.jobs.folder import folders
from wc.jobs.spec import JobSpec, SpecError


def lost(jobs: Path, registered: Sequence[JobSpec]) -> list[JobSpec]:
    """Return the jobs that exist on disk but are not registered in Redis."""
    known = {spec.name for spec in registered} | tombstones.read(jobs).keys()
    found = []
    for folder in folders(jobs):
        if folder.name not in known:
            with suppress(SpecError):  # the driver also rejects such jobs
                found += [spec] if (spec := folder.spec()) else []
    return found


def current(jobs: Path, registered: Sequence[JobSpec]) -> list[JobSpec]:
    """Return all jobs in Redis or on disk, oldest first, excluding deleted jobs."""
    deleted = tombstones.read(jobs)
    kept = [spec for spec in registered if spec.name not in deleted]
    return sorted([*kept, *lost(jobs, registered)], key=lambda spec: spec.created)
