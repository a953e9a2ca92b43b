"""Tell the results that a busy machine can cause from those that only a bug can.

No amount of load makes a correct system lose a write or return a stale value. But it can make the
system miss a deadline, or leave a replica behind at the time of the final reads.
"""

from __future__ import annotations

from faultline.history.circumstances import NO_RECOVERY
from faultline.history.verdict import UNKNOWN
from faultline.testing.chaos.scenario_runner import CHECK, Played

#: The anomalies that only say that something took too long.
MISSED_DEADLINES = frozenset((NO_RECOVERY, "outage", "unfinished"))
#: The anomalies that a replica also shows if it has not caught up yet.
LAGGING_REPLICAS = frozenset(("diverged", "undercounted", "overcounted"))


def depends_on_timing(played: Played, *, was_overloaded: bool) -> bool:
    """Return True if a run is not valid, but might have been if the machine had been idle."""
    if played.verdict.verdict == UNKNOWN:
        return was_overloaded and not played.is_idle
    if not played.is_invalid:
        return False

    anomalies = {anomaly.removeprefix(CHECK).strip() for anomaly in played.verdict.anomalies}
    excuses = MISSED_DEADLINES | LAGGING_REPLICAS if was_overloaded else MISSED_DEADLINES
    return anomalies <= excuses
