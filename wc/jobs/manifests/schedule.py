"""The schedule that determines when a stream's inputs are due to be sent.

Time is divided into ticks, and all inputs in a tick are sent together when the tick starts. The
schedule is deterministic and does not depend on how fast the workers are. Every host therefore
computes the same schedule and can resume it after a restart.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterator
from itertools import count

import msgspec

from wc.protocol.decoding import decodable

#: The length of a tick in seconds. Every split has a fixed cost, so a tick's small files share one.
TICK = 0.02


@decodable
class Schedule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The timing of a stream's inputs across all hosts.

    - ``begins``: the start time, as a Unix timestamp.
    - ``seconds``: the duration, or 0 to run until every input has been sent.
    - ``rate``: the number of inputs per second.
    - ``ramp_rate``, ``ramp_seconds``: an optional linear ramp to a different rate.
    - ``batch``: how many inputs are due at once. This does not affect the average rate.
    - ``poisson``: whether batches arrive as a Poisson process, seeded with ``seed``.
    - ``loop``: whether to start over after the last input instead of stopping.
    """

    begins: float
    seconds: float
    rate: float
    ramp_rate: float = 0.0
    ramp_seconds: float = 0.0
    batch: int = 1
    poisson: bool = False
    seed: int = 0
    loop: bool = False

    def expected(self, seconds: float) -> float:
        """Return the expected number of inputs after ``seconds``, by integrating the rate."""
        ramp = min(seconds, self.ramp_seconds)
        if not ramp:
            return self.rate * seconds
        change = (self.ramp_rate - self.rate) / self.ramp_seconds
        return self.rate * ramp + change * ramp * ramp / 2 + self.ramp_rate * (seconds - ramp)

    def batches(self) -> Iterator[int]:
        """Yield the number of batches due by the end of each tick."""
        rng = random.Random(self.seed)  # noqa: S311 - not used for security
        due, arrival = 0, rng.expovariate(1.0)
        end = self.seconds or math.inf
        for tick in count(1):
            if (tick - 1) * TICK >= end - 1e-9:
                return
            expected = self.expected(min(end, tick * TICK)) / self.batch
            if not self.poisson:
                due = math.ceil(expected - 1e-9)  # the first batch is due immediately
            while self.poisson and arrival <= expected:
                due += 1
                arrival += rng.expovariate(1.0)
            yield due

    def due(self, index: int, of: int) -> Iterator[tuple[int, int]]:
        """Yield (tick, number of inputs due) for one host, skipping ticks with no inputs.

        Batches are assigned to hosts round-robin. ``index`` is the host's position, and ``of`` is
        the number of hosts.
        """
        before = 0
        for tick, batches in enumerate(self.batches()):
            own = max(0, batches - index + of - 1) // of
            if own > before:
                yield tick, (own - before) * self.batch
            before = own
