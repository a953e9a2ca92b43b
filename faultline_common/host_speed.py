"""Lengthen poll intervals and timeouts on very slow hosts, such as emulated VMs.

The intervals in this package suit ordinary hardware, where polling takes a few percent of a core.
On a host that is 20 times slower, the same polling leaves no CPU time for the workers. Calls then
time out, and reconnecting adds to the load.

Speed is measured in CPU time, so a CPU limit or a busy host does not change the intervals. For
machines that are always busy, such as one that runs the tests, FAULTLINE_TIMEOUT_SCALE multiplies
the timeouts.
"""

from __future__ import annotations

import math
import os
import time
from contextlib import suppress
from functools import cache
from itertools import repeat

#: A host is slow if CALLS calls to a built-in function take longer than SLOW_SECONDS, which is
#: about three times as long as on a typical server.
CALLS = 10_000
SLOW_SECONDS = 0.0008
#: How many measurements must agree that a host is slow.
SAMPLES = 9
#: The largest factor. It keeps Redis timeouts well below the controller's command timeout.
MAX_SLOWDOWN = 8.0


@cache
def slowdown() -> float:
    """Return the factor by which to lengthen intervals. It is exactly 1 on ordinary hardware."""
    factors = []
    for _ in range(SAMPLES):
        factor = _time_calls() / SLOW_SECONDS
        if factor <= 1:  # one fast sample proves that the hardware is fast
            return 1.0
        factors.append(factor)

    median = sorted(factors)[SAMPLES // 2]
    return min(median, MAX_SLOWDOWN)


def _time_calls() -> float:
    """Return the CPU seconds that it takes to call a built-in function CALLS times."""
    started = time.thread_time()
    sum(map(len, repeat("", CALLS)))  # runs in C, so that debuggers and coverage have no effect
    return time.thread_time() - started


def scaled(seconds: float) -> float:
    """Adjust a poll interval for the speed of this host."""
    return seconds * slowdown()


def timeout(seconds: float) -> float:
    """Adjust a timeout for the speed of this host and for FAULTLINE_TIMEOUT_SCALE."""
    return scaled(seconds) * timeout_scale()


def timeout_scale() -> float:
    """Return FAULTLINE_TIMEOUT_SCALE, or 1 if it is not set. Raises ValueError if it is invalid."""
    text = os.environ.get("FAULTLINE_TIMEOUT_SCALE") or "1"
    with suppress(ValueError):
        if 0 < float(text) < math.inf:
            return float(text)
    raise ValueError(f"FAULTLINE_TIMEOUT_SCALE must be a positive number, got {text!r}.")
