"""Scale a host's workers to match a stream's load, within the limits set in the inventory.

``WorkerDemand`` decides on the number of workers. ``WorkerScale`` requests them from the host's
scaler (provision/agent/programs/scaler.py). A stream calls both about once a second:

    count = demand.decide(in_flight, limit, count)
    scale.request_workers(count)
"""

from __future__ import annotations

import os
import time
from contextlib import suppress

from wc.host.config import Config

#: The driver writes this to standard output, and supervisord forwards it to the scaler.
TOKEN = "<!--XSUPERVISOR:BEGIN-->workers {}<!--XSUPERVISOR:END-->"  # noqa: S105 - not a secret
#: The delay before repeating a request, which is well within the scaler's expiry time.
REPEAT_SECONDS = 5.0
#: The minimum delay before changing a request.
CHANGE_SECONDS = 1.0
#: How long the workers must be busy before scaling up.
BUSY_SECONDS = 3
#: How long they must be idle before scaling down.
IDLE_SECONDS = 10


class WorkerScale:
    """Requests workers from the host's scaler. Requests expire after 15 seconds unless renewed."""

    def __init__(self, config: Config) -> None:
        self._can_scale = config.workers_most > config.workers_per_host
        self._requested: int | None = None
        self._requested_at = 0.0

    def request_workers(self, count: int) -> None:
        """Request a total of ``count`` workers on this host, including the permanent workers."""
        if not self._can_scale:
            return
        now = time.monotonic()
        if self._is_too_soon(count, now):
            return

        self._requested = count
        self._requested_at = now
        with suppress(OSError):  # supervisord may have been killed
            # Use a single write, because another stream's thread may be writing too.
            os.write(1, TOKEN.format(count).encode())

    def _is_too_soon(self, count: int, now: float) -> bool:
        """Return True if a request for ``count`` workers would follow the last one too closely."""
        if self._requested is None:
            return False
        delay = REPEAT_SECONDS if count == self._requested else CHANGE_SECONDS
        return now - self._requested_at < delay


class WorkerDemand:
    """Decides how many workers a stream needs on this host, between ``minimum`` and ``maximum``."""

    def __init__(self, minimum: int, maximum: int) -> None:
        self._minimum = minimum
        self._maximum = maximum
        self._count = minimum
        self._busy_seconds = 0
        self._idle_seconds = 0

    def decide(self, in_flight: int, limit: int, running_now: int) -> int:
        """Return the number of workers to run. Call this once per second.

        The pool is considered busy when ``in_flight`` is greater than both ``limit / 2`` and
        ``running_now``. It is considered idle when at least two workers have nothing to do, because
        one can then be removed while the other remains as a spare.
        """
        is_busy = in_flight > max(limit / 2, running_now)
        is_idle = in_flight <= running_now - 2
        self._busy_seconds = self._busy_seconds + 1 if is_busy else 0
        self._idle_seconds = self._idle_seconds + 1 if is_idle else 0

        if self._busy_seconds == BUSY_SECONDS:
            self._count = running_now + 1
            self._busy_seconds = 0
        elif self._idle_seconds == IDLE_SECONDS:
            self._count = running_now - 1
            self._idle_seconds = 0

        self._count = min(max(self._count, self._minimum), self._maximum)
        return self._count
