"""The driver's adaptive poll interval, and a timer that detects stalls."""

from __future__ import annotations

from collections.abc import Hashable

from wc.crdt.status import ReplicaJobStatus

#: The minimum and maximum poll interval, in seconds.
SHORTEST = 0.02
LONGEST = 0.25
#: The factor by which the interval grows with each poll.
GROWTH = 1.5
#: The maximum interval when a worker or another driver is about to finish.
SHORT_POLL_SECONDS = 0.1
#: If updating the running sum takes this many seconds, it is falling behind the workers.
SLOW_SUM_SECONDS = 0.05
#: A job is near its end if it is expected to finish within this many seconds.
NEAR_END_SECONDS = 0.4


class PollInterval:
    """A poll interval that grows at first, then shrinks as the job nears completion.

    Polling faster near the end lets the driver notice promptly when the job is done, and leaves
    fewer counts to add up at that point.
    """

    def __init__(self, started: float) -> None:
        self._started = started
        self._was_settled = False
        self.seconds = SHORTEST
        #: True if the last splits may be counted before the next poll.
        self.is_near_end = False
        #: True if the latest poll was the first to find that no splits are outstanding.
        self.has_just_settled = False

    def update(self, status: ReplicaJobStatus, sum_seconds: float, now: float) -> None:
        """Adjust the interval based on the job's progress and the cost of summing counts.

        ``sum_seconds`` is how long the last update of the running sum took.
        """
        if sum_seconds >= SLOW_SUM_SECONDS:  # the sum is falling behind the workers
            self.seconds = SHORTEST
        else:
            self.seconds = min(LONGEST, GROWTH * self.seconds)

        self._anticipate_end(status, sum_seconds, elapsed=now - self._started)

        self.has_just_settled = status.settled and not self._was_settled
        self._was_settled = status.settled
        if self.has_just_settled:
            self.seconds = SHORTEST  # the other replicas will have all splits in a moment

    def _anticipate_end(self, status: ReplicaJobStatus, sum_seconds: float, elapsed: float) -> None:
        """Shorten the interval as the job's end approaches, and update ``is_near_end``."""
        remaining = _remaining_seconds(status, elapsed)
        if remaining is None:
            # There is no estimate, but a job that has only just started may be a tiny one.
            self.is_near_end = not status.settled and elapsed < NEAR_END_SECONDS
            return

        # Aim to finish the next poll halfway through the remaining time.
        halfway = (remaining - sum_seconds) / 2
        self.seconds = max(SHORTEST, min(self.seconds, halfway))
        self.is_near_end = not status.settled and remaining < NEAR_END_SECONDS

    def lengthen(self) -> None:
        """Back off to the maximum interval, for example after a failed poll."""
        self.seconds = LONGEST
        self.is_near_end = False
        self.has_just_settled = False

    def shorten(self) -> None:
        """Shorten the poll interval. Call this when the job's state is about to change."""
        self.seconds = min(SHORT_POLL_SECONDS, self.seconds)


def _remaining_seconds(status: ReplicaJobStatus, elapsed: float) -> float | None:
    """Extrapolate how much longer the counting will take, or return None if we cannot tell."""
    total = sum(origin.total or 0 for origin in status.origins.values())
    if not 0 < status.applied < total:
        return None
    return elapsed * (total - status.applied) / status.applied


class StallTimer:
    """A timer that fires repeatedly while a monitored value stays unchanged."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._value: Hashable = None
        self._since = 0.0

    def expired(self, value: Hashable, now: float) -> bool:
        """Return True if ``value`` has not changed for a whole period, and start the next one."""
        if value != self._value:
            self._value = value
            self._since = now
            return False
        if now - self._since < self._seconds:
            return False
        self._since = now
        return True
