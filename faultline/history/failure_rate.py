"""Decide whether a streak of failures is unlikely at the rate at which attempts failed earlier.

Failures are not independent, because a client may stick to one follower for a while. So a streak is
divided into stretches as long as the longest earlier streak, and each stretch counts as one trial.

Suppose that a client was refused for a quarter of the time, and for at most 0.5 s in a row. Being
refused for 1 s then has a chance of 0.25 ** 2, or 6%, and says little. Being refused for 3 s has a
chance of 0.25 ** 6, or 0.02%, and is evidence that something has changed.

Rates are shares of the time rather than of the attempts. Refusals return quickly, so a short outage
can have more of them than the rest of a healthy run has successes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from faultline.history.operation import Operation

#: A streak with a smaller chance than this is evidence.
UNLIKELY = 0.001
#: The highest chance that one trial can have, since every earlier streak ended within one trial.
HIGHEST_CHANCE = 0.5
#: A follower's client is refused for at least this share of the time.
FOLLOWER_SHARE = 0.9
#: Successes are not regular if one streak of failures took up this share of the time.
LONG_STREAK_SHARE = 0.25
#: The failures in this many seconds at the end of a streak decide whether it is one of refusals.
ENDING_SECONDS = 3.0


@dataclass(frozen=True)
class FailureRate:
    """How much of the time some attempts were failing, and their longest streak of failures."""

    share: float = 0
    longest_seconds: float = 0
    total_seconds: float = 0

    @classmethod
    def of(cls, attempts: Sequence[Operation], worked: Callable[[Operation], bool]) -> FailureRate:
        """Measure attempts that are in order of their start. Each lasts until the next starts."""
        if len(attempts) < 2 or attempts[0].began == attempts[-1].began:
            return cls()
        starts = [attempt.began for attempt in attempts]
        average_interval = (starts[-1] - starts[0]) / (len(starts) - 1)
        ends = [*starts[1:], starts[-1] + average_interval]

        failing = 0.0
        streak = 0.0
        longest = 0.0
        for attempt, end in zip(attempts, ends, strict=True):
            if worked(attempt):
                streak = 0.0
            else:
                failing += end - attempt.began
                streak += end - attempt.began
                longest = max(longest, streak)

        total = ends[-1] - starts[0]
        return cls(failing / total, longest, total)

    @property
    def is_nearly_always(self) -> bool:
        return self.share >= FOLLOWER_SHARE

    @property
    def succeeds_only_by_luck(self) -> bool:
        """True if the successes were so rare and irregular that there may never be another."""
        has_long_streak = self.longest_seconds >= LONG_STREAK_SHARE * self.total_seconds
        return self.is_nearly_always and has_long_streak

    def explains(self, failures: Sequence[Operation]) -> bool:
        """Return True unless a streak of failures is unlikely at this rate."""
        if not self.longest_seconds:
            return False
        trials = (failures[-1].ended - failures[0].began) / self.longest_seconds
        return bool(min(self.share, HIGHEST_CHANCE) ** trials >= UNLIKELY)


def earlier_rate(
    earlier: Sequence[Operation], failures: Sequence[Operation], worked: Callable[[Operation], bool]
) -> FailureRate:
    """Return the rate to compare a streak of failures with. Refusals never excuse timeouts."""
    if not any(map(worked, earlier)):
        return FailureRate()  # the system may still have been starting
    if ends_in_refusals(failures):
        return FailureRate.of(earlier, worked)
    return FailureRate.of(earlier, lambda attempt: worked(attempt) or attempt.was_refused)


def ends_in_refusals(failures: Sequence[Operation]) -> bool:
    """Return True if most of the last failures in a streak were refusals, rather than errors."""
    since = failures[-1].ended - ENDING_SECONDS
    last_failures = [failure for failure in failures if failure.ended >= since]
    return sum(failure.was_refused for failure in last_failures) > len(last_failures) / 2
