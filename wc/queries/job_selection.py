"""Find the job that a request is about."""

from __future__ import annotations

from collections.abc import Sequence

from wc.jobs.spec import JobSpec


def select_job(jobs: Sequence[JobSpec], name: str) -> JobSpec | None:
    """Return the job with this name, or the latest if it is empty. ``jobs`` is oldest first."""
    for spec in reversed(jobs):
        if not name or spec.name == name:
            return spec
    return None
