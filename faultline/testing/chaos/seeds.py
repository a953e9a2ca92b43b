"""Choose the seeds of a chaos test, so that its first few runs try every kind of fault.

A seed always gives the same scenario, so only the choice of seeds and their order can help. The
seeds come from a consecutive range, because swarm testing needs one to try each of its plots.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import NamedTuple

#: How many runs should cover every kind of fault between them.
FIRST_RUNS = 3
#: Those runs are picked from this many consecutive seeds.
WINDOW = 10
#: How many ranges of seeds are tried before settling for the best one.
TRIES = 50
LARGEST_SEED = 10**6
KindsOfSeed = Callable[[int], set[str]]


class _Opening(NamedTuple):
    """The ``seeds`` to play first from the range at ``start``, and the kinds that they miss."""

    start: int
    seeds: Sequence[int]
    missing_kinds: set[str]


def choose_seeds(
    kinds: set[str], kinds_of_seed: KindsOfSeed, runs: int, direction: int, rng: Random
) -> Iterator[int]:
    """Yield random seeds without end. The first few cover as many of the ``kinds`` as they can.

    ``direction`` is 1 for positive seeds, and -1 for negative ones, which count downwards.
    """
    # A single run takes any seed. Otherwise, it would only ever play the most varied scenarios.
    tries = TRIES if runs > 1 else 1
    window_size = min(runs, WINDOW)

    openings = []
    for _ in range(tries):
        start = direction * rng.randint(1, LARGEST_SEED)
        window = range(start, start + direction * window_size, direction)
        opening = _opening(window, kinds, kinds_of_seed)
        openings.append(opening)
        if not opening.missing_kinds:
            break

    # Play the seeds that miss the fewest kinds first, and then the rest of their range in order.
    best = min(openings, key=lambda opening: len(opening.missing_kinds))
    yield from best.seeds
    yield from (seed for seed in itertools.count(best.start, direction) if seed not in best.seeds)


def _opening(window: range, kinds: set[str], kinds_of_seed: KindsOfSeed) -> _Opening:
    """Pick the first runs from a range of seeds. Each one adds as many kinds as possible."""
    candidates = {seed: kinds_of_seed(seed) for seed in window}
    seeds: list[int] = []
    missing = set(kinds)
    while missing and candidates and len(seeds) < FIRST_RUNS:
        seed = max(candidates, key=lambda seed: len(candidates[seed] & missing))
        seeds.append(seed)
        missing -= candidates.pop(seed)
    return _Opening(window.start, seeds, missing)
