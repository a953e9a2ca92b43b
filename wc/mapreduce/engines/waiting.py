"""Limit how long a job waits for a cluster that has no workers."""

from __future__ import annotations

import os
import sys
import time

from wc.mapreduce.errors import UsageError

VARIABLE = "FAULTLINE_WORKER_TIMEOUT"
#: Long enough for an autoscaling cluster to start a machine.
DEFAULT_SECONDS = 600


class WorkerWatch:
    """Prints ``problem`` once a cluster has had no workers for ``quiet_seconds``."""

    def __init__(self, problem: str, quiet_seconds: float = 0) -> None:
        timeout = os.environ.get(VARIABLE) or str(DEFAULT_SECONDS)
        if not timeout.isdecimal():
            raise UsageError(f"{VARIABLE} must be a whole number of seconds, got {timeout!r}.")
        self._problem, self._quiet_seconds, self._timeout = problem, quiet_seconds, int(timeout)
        self._since: float | None = None
        self._reported = False

    def update(self, workers: int) -> None:
        """Record the number of workers. Raises UsageError if it has been zero for too long."""
        if workers:
            self._since, self._reported = None, False
            return
        self._since = self._since or time.monotonic()
        waited = time.monotonic() - self._since
        if waited >= self._timeout:
            raise UsageError(
                f"{self._problem} after {self._timeout} s. "
                f"Start a worker, or set {VARIABLE} to the number of seconds to wait."
            )
        if waited >= self._quiet_seconds and not self._reported:
            self._reported = True
            start = "\r" if sys.stderr.isatty() else ""  # Overwrite the progress line.
            message = f"{start}{self._problem}. Waiting up to {self._timeout} s for one to start."
            print(message, file=sys.stderr, flush=True)
