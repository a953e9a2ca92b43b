"""Poll intervals for processes that query every replica.

The total number of calls is quadratic in the number of hosts, so large clusters poll less often.
Processes also back off when responses are slow, to avoid making an overload worse.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator

from faultline_common import host_speed

#: Intervals are scaled up only in clusters with more replicas than this.
FEW_REPLICAS = 3
#: The upper limit on a pause, per polling process.
SECONDS_EACH = 0.075
#: The upper limit on a pause, however many processes there are.
LONGEST_SECONDS = 2.0
#: ``ticks`` waits BACKOFF_FACTOR times as long as the last poll took, up to MAX_BACKOFF_SECONDS.
BACKOFF_FACTOR = 9
MAX_BACKOFF_SECONDS = 60.0


def interval(seconds: float, replicas: int) -> float:
    """Scale a poll interval to the number of replicas and the speed of this host."""
    return host_speed.scaled(seconds) * max(1.0, replicas / FEW_REPLICAS)


def pause(took: float, processes: int) -> float:
    """Return how long to sleep after a poll that lasted ``took`` seconds.

    ``processes`` is the number of processes that poll. The delay is chosen so that, on average,
    only one of them is polling at a time.
    """
    return min(took * processes, host_speed.scaled(SECONDS_EACH) * processes, LONGEST_SECONDS)


def ticks(seconds: float, stop: threading.Event) -> Iterator[None]:
    """Yield every ``seconds`` until ``stop`` is set, or less often if the loop's body is slow."""
    wait = seconds
    while not stop.wait(wait):
        started = time.monotonic()
        yield
        body_seconds = time.monotonic() - started
        backoff = min(BACKOFF_FACTOR * body_seconds, MAX_BACKOFF_SECONDS)
        wait = max(seconds, backoff)
