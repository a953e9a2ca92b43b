"""The driver's adaptive poll interval, and a timer that detects stalls."""

from __future__ import annotations

from collections.abc import Hashable

from wc.crdt.status import JobStatus

#: The minimum and maximum poll interval in seconds, and its growth factor per poll.
SHORTEST, LONGEST, GROWTH = 0.02, 0.25, 1.5
#: The maximum interval when a worker or another driver is about to finish.
SHORT_POLL_SECONDS = 0.1
#: If a fold takes at least this long, the sum is falling behind the workers, so poll again at once.
SLOW_FOLD = 0.05
#: A job is near its end if it is expected to finish within this many seconds.
NEAR_END_SECONDS = 0.4


class PollInterval:
    """A poll interval that grows at first, then shrinks as the job nears completion.

    Polling faster near the end lets the driver notice promptly when the job is done, and leaves
    fewer counts to add up at that point.
    """

    def __init__(self, started: float) -> None:
        self._started = started
        self._settled = False
        self.seconds = SHORTEST
        #: True if the last splits may be counted before the next poll.
        self.is_near_end = False
        #: True if the latest poll was the first to find that no splits are outstanding.
        self.has_just_settled = False

    def update(self, status: JobStatus, fold_seconds: float, now: float) -> None:
        """Adjust the interval based on the job's progress and the cost of summing counts.

        ``fold_seconds`` is how long the last update of the running sum took.
        """
        self.seconds = (
            SHORTEST if fold_seconds >= SLOW_FOLD else min(LONGEST, GROWTH * self.seconds)
        )
        total = sum(origin.total or 0 for origin in status.origins.values())
        remaining = now - self._started  # a job that has only just started may be a tiny one
        if 0 < status.applied < total:
            remaining = (now - self._started) * (total - status.applied) / status.applied
            # Aim to finish the next poll halfway through the remaining time.
            self.seconds = max(SHORTEST, min(self.seconds, (remaining - fold_seconds) / 2))
        self.is_near_end = not status.settled and remaining < NEAR_END_SECONDS
        self.has_just_settled = status.settled and not self._settled
        if self.has_just_settled:
            self.seconds = SHORTEST  # the other replicas will have all dots in a moment
        self._settled = status.settled

    def lengthen(self) -> None:
        """Back off to the maximum interval, for example after a failed poll."""
        self.seconds = LONGEST
        self.is_near_end = self.has_just_settled = False

    def shorten(self) -> None:
        """Shorten the poll interval. Call this when the job's state is about to change."""
        self.seconds = min(SHORT_POLL_SECONDS, self.seconds)


class StallTimer:
    """A timer that fires repeatedly while a monitored value stays unchanged."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._value: Hashable = None
        self._since = 0.0

    def expired(self, value: Hashable, now: float) -> bool:
        if value != self._value:
            self._value, self._since = value, now
            return False
        if now - self._since < self._seconds:
            return False
        self._since = now
        return True
