"""Requests extra workers for a stream on its host, if the inventory allows them.

``WorkerDemand`` decides on the number of workers. ``WorkerScale`` requests them from the host's
scaler (provision/agent/programs/scaler.py). A stream calls both about once a second:

    scale.request_workers(count := demand.decide(in_flight, limit, count))
"""

from __future__ import annotations

import os
import time
from contextlib import suppress

from wc.core.config import Config

#: A request in the driver's standard output, which supervisord passes to the scaler.
TOKEN = "<!--XSUPERVISOR:BEGIN-->workers {}<!--XSUPERVISOR:END-->"  # noqa: S105 - no secret
#: Seconds until the same request is sent again, well before it expires at the scaler, and until a
#: different one may be sent.
REPEAT_SECONDS, CHANGE_SECONDS = 5.0, 1.0
#: Busy seconds before one worker is added, and idle seconds before one is removed.
BUSY_SECONDS, IDLE_SECONDS = 3, 10


class WorkerScale:
    """Sends requests for workers. A request that is not repeated expires after 15 seconds."""

    def __init__(self, config: Config) -> None:
        self._possible = config.workers_most > config.workers_per_host
        self._last: int | None = None
        self._at = 0.0

    def request_workers(self, count: int) -> None:
        """Request ``count`` workers in all on this host, including the permanent ones."""
        now = time.monotonic()
        pause = REPEAT_SECONDS if count == self._last else CHANGE_SECONDS
        if not self._possible or (self._last is not None and now - self._at < pause):
            return
        self._last, self._at = count, now
        with suppress(OSError):  # a supervisord that was killed reads nothing
            # One write to standard output, because another stream's thread may write too.
            os.write(1, TOKEN.format(count).encode())


class WorkerDemand:
    """The number of workers that a stream needs on its host, from ``minimum`` to ``maximum``."""

    def __init__(self, minimum: int, maximum: int) -> None:
        self._minimum, self._maximum = minimum, maximum
        self._count = minimum
        self._busy = self._idle = 0

    def decide(self, in_flight: int, limit: int, running_now: int) -> int:
        """Return the number of workers to run. Call this once a second, with the number of inputs
        in flight, their limit, and the number of workers that run.

        The workers are busy while the inputs in flight exceed half of the limit and the number of
        workers. They are idle while at least two have nothing to do: then one can be removed, and
        one is still free.
        """
        busy = in_flight > max(limit / 2, running_now)
        idle = in_flight <= running_now - 2
        self._busy = self._busy + 1 if busy else 0
        self._idle = self._idle + 1 if idle else 0
        if self._busy == BUSY_SECONDS:
            self._count, self._busy = running_now + 1, 0
        elif self._idle == IDLE_SECONDS:
            self._count, self._idle = running_now - 1, 0
        self._count = min(max(self._count, self._minimum), self._maximum)
        return self._count
