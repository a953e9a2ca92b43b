"""A stream's schedule: the times at which inputs are due, however slow the system is.

Time has ticks of TICK seconds. All inputs of a tick are due at its beginning, so they can be sent
together. The schedule is a pure function of its options: every host computes the same one, and
continues it after a restart.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterator
from itertools import count

import msgspec

#: Seconds.
TICK = 0.02


class Schedule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Inputs due over time, of all origins together.

    ``begins``: seconds since the epoch. ``seconds``: duration; 0: until each input was sent.
    ``rate``: inputs per second; it changes linearly to ``ramp_rate`` within ``ramp_seconds``, if
    these are not 0. ``batch``: inputs that are due together, at the same mean rate. ``poisson``:
    batches are due at random, independent times, which ``seed`` determines. ``loop``: the first
    input follows the last; else the stream ends once each was sent, if not sooner.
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
        """Return the number of inputs due in the first ``seconds``: the integral of the rate."""
        ramp = min(seconds, self.ramp_seconds)
        if not ramp:
            return self.rate * seconds
        change = (self.ramp_rate - self.rate) / self.ramp_seconds
        return self.rate * ramp + change * ramp * ramp / 2 + self.ramp_rate * (seconds - ramp)

    def batches(self) -> Iterator[int]:
        """Yield the number of batches due by the end of each tick."""
        rng = random.Random(self.seed)  # noqa: S311 - repeatable, not secret
        due, arrival = 0, rng.expovariate(1.0)
        end = self.seconds or math.inf
        for tick in count(1):
            if (tick - 1) * TICK >= end - 1e-9:
                return
            expected = self.expected(min(end, tick * TICK)) / self.batch
            if not self.poisson:
                due = math.ceil(expected - 1e-9)  # the first one is due at once
            while self.poisson and arrival <= expected:
                due += 1
                arrival += rng.expovariate(1.0)
            yield due

    def due(self, index: int, of: int) -> Iterator[tuple[int, int]]:
        """Yield (tick, inputs due) for origin number ``index`` of ``of``, which take the batches in
        turn. Ticks without inputs are left out."""
        before = 0
        for tick, batches in enumerate(self.batches()):
            own = max(0, batches - index + of - 1) // of
            if own > before:
                yield tick, (own - before) * self.batch
            before = own
