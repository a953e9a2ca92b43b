"""Tell the results that a busy machine can cause from those that only a bug can.

No amount of load makes a correct system lose a write or return a stale value. But it can make the
system miss a deadline, leave a replica behind at the time of the final reads, trip a program's
watchdog or make a client give up.
"""

from __future__ import annotations

from faultline.history.circumstances import NO_RECOVERY
from faultline.testing.chaos.scenario_runner import CHECK, Played

#: The anomalies that only say that something took too long.
MISSED_DEADLINES = frozenset((NO_RECOVERY, "outage", "unfinished"))
#: The anomalies that prove a bug, however slow the machine was.
PROOFS = frozenset((
    "lost", "duplicated", "unexpected", "not-linearizable",
    "vanished", "impossible-count", "wrong-result", "leftover",
))  # fmt: skip


def only_missed_deadlines(played: Played) -> bool:
    return played.is_invalid and _anomalies(played) <= MISSED_DEADLINES


def overload_could_explain(played: Played) -> bool:
    """Return True if a run failed in a way that does not prove a bug on an overloaded machine."""
    has_failed = bool(played.error) or not (played.verdict or played.is_idle)
    return has_failed and PROOFS.isdisjoint(_anomalies(played))


def _anomalies(played: Played) -> set[str]:
    """Return a run's anomalies, including those of a verdict that the user's check returned."""
    return {anomaly.removeprefix(CHECK).strip() for anomaly in played.verdict.anomalies}
