"""Use a file in the job directory to tell the driver why a worker is waiting."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

from wc.jobs.folder import JobFolder

#: How often to rewrite an unchanged reason, so that it does not expire.
REPEAT_SECONDS = 5.0


class WaitNote:
    """Records why one worker is waiting. ``jobs`` is the host's jobs directory."""

    def __init__(self, jobs: Path, worker: str) -> None:
        self._jobs, self._worker = jobs, worker
        self._written: dict[str, tuple[str, float]] = {}  # job -> reason, monotonic seconds

    def write(self, job: str, reason: str) -> None:
        """Record why the worker is waiting. Pass an empty ``reason`` when the wait is over."""
        known, at = self._written.get(job, ("", 0.0))
        if reason == known and (not reason or time.monotonic() - at < REPEAT_SECONDS):
            return
        if reason:
            self._written[job] = reason, time.monotonic()
        else:
            del self._written[job]
        with suppress(OSError):  # a full disk must not stop the worker
            JobFolder(self._jobs / job).write_wait(self._worker, reason)
