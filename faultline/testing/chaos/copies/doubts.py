"""Tell the results that a busy machine can cause from those that only a bug can.

No amount of load makes a correct system lose a write or return a stale value. But it can make the
system miss a deadline, leave a replica behind at the time of the final reads, trip a program's
watchdog or make a client give up.
"""

from __future__ import annotations

from dataclasses import replace

from faultline.cluster.commands.command import Error
from faultline.history.circumstances import NO_RECOVERY
from faultline.testing.chaos.scenario_runner import CHECK, Played

#: Above this load (machine_load.py), a run's failure may be the fault of the other runs.
OVERLOAD = 5.0
#: Above this load, not even a run that has the cluster to itself can be expected to be on time.
HOPELESS_LOAD = 10.0
#: The anomalies that only say that something took too long.
MISSED_DEADLINES = frozenset((NO_RECOVERY, "outage", "unfinished"))
#: The anomalies that prove a bug, however slow the machine was.
PROOFS = frozenset((
    "lost", "duplicated", "unexpected", "not-linearizable",
    "vanished", "impossible-count", "wrong-result", "leftover",
))  # fmt: skip


def must_repeat_alone(played: Played, load: float, *, is_replay: bool) -> bool:
    """Return True if the runs that shared the machine may be to blame for a run's result."""
    if not played.is_repeatable:  # it may have left its cluster unable to start another run
        return False
    if load > OVERLOAD:
        return _overload_could_explain(played)
    return _only_missed_deadlines(played) and not is_replay


def unless_too_busy(played: Played, load: float) -> Played:
    """Return the result of a run that was played alone, with an error if it cannot be trusted."""
    if played.error or load <= HOPELESS_LOAD or not _only_missed_deadlines(played):
        return played
    too_busy = Error(
        f"The machine is too busy to tell whether this is a bug: {played.verdict.reason}."
        " Stop the programs that keep its cores busy, and run the test again."
    )
    return replace(played, error=too_busy)


def _only_missed_deadlines(played: Played) -> bool:
    return played.is_invalid and _anomalies(played) <= MISSED_DEADLINES


def _overload_could_explain(played: Played) -> bool:
    """Return True if a run failed in a way that does not prove a bug on an overloaded machine."""
    has_failed = bool(played.error) or not (played.verdict or played.is_idle)
    return has_failed and PROOFS.isdisjoint(_anomalies(played))


def _anomalies(played: Played) -> set[str]:
    """Return a run's anomalies, including those of a verdict that the user's check returned."""
    return {anomaly.removeprefix(CHECK).strip() for anomaly in played.verdict.anomalies}
