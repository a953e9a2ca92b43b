"""The pace of processes that poll all replicas.

Their calls grow with the square of the number of hosts, so they poll less often in a large cluster.
They also poll less often when answers are slow, so that load causes no further load.
"""

from __future__ import annotations

#: The number of replicas up to which intervals are as stated.
FEW_REPLICAS = 3
#: Maximum seconds of a pause, for each process that polls, and in all.
SECONDS_EACH, LONGEST_SECONDS = 0.075, 2.0


def interval(seconds: float, replicas: int) -> float:
    """Return the interval that is ``seconds`` with few replicas."""
    return seconds * max(1.0, replicas / FEW_REPLICAS)


def pause(took: float, processes: int) -> float:
    """Return the seconds to wait after a poll that ``took`` these seconds, so that of so many
    ``processes`` one polls at a time, on average."""
    return min(took * processes, SECONDS_EACH * processes, LONGEST_SECONDS)
