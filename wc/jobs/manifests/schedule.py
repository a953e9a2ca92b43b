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
#: Differences smaller than this are floating-point errors.
EPSILON = 1e-9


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
        seconds_in_ramp = min(seconds, self.ramp_seconds)
        if not seconds_in_ramp:
            return self.rate * seconds

        slope = (self.ramp_rate - self.rate) / self.ramp_seconds
        during_ramp = self.rate * seconds_in_ramp + slope * seconds_in_ramp * seconds_in_ramp / 2
        after_ramp = self.ramp_rate * (seconds - seconds_in_ramp)
        return during_ramp + after_ramp

    def batches(self) -> Iterator[int]:
        """Yield the number of batches due by the end of each tick."""
        if self.poisson:
            return self._poisson_batches()
        # Rounding up makes the first batch due immediately.
        return (math.ceil(expected - EPSILON) for expected in self._expected_batches())

    def _expected_batches(self) -> Iterator[float]:
        """Yield the average number of batches due by the end of each tick."""
        end = self.seconds or math.inf
        for tick in count():
            if tick * TICK >= end - EPSILON:
                return
            tick_end = min(end, (tick + 1) * TICK)
            yield self.expected(tick_end) / self.batch

    def _poisson_batches(self) -> Iterator[int]:
        """Like ``batches``, but with random gaps between the batches.

        The gaps are measured in expected batches rather than seconds, so they follow any ramp.
        """
        rng = random.Random(self.seed)  # noqa: S311 - not used for security
        due = 0
        next_arrival = rng.expovariate(1.0)
        for expected in self._expected_batches():
            while next_arrival <= expected:
                due += 1
                next_arrival += rng.expovariate(1.0)
            yield due

    def due(self, index: int, host_count: int) -> Iterator[tuple[int, int]]:
        """Yield (tick, number of inputs due) for one host, skipping ticks with no inputs.

        Batches are assigned to hosts round-robin, and ``index`` is the host's position. For
        example, the second of three hosts gets batches 1, 4, 7 and so on.
        """
        next_batch = index
        for tick, total_batches in enumerate(self.batches()):
            if next_batch < total_batches:
                due_batches = len(range(next_batch, total_batches, host_count))
                yield tick, due_batches * self.batch
                next_batch += due_batches * host_count
