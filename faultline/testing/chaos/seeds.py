"""Choose the seeds of a chaos test, so that its first few runs try every kind of fault.

A seed determines its scenario, so only the choice of seeds and their order can help. The
seeds come from a consecutive range, because swarm testing needs one to try each of its plots.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from random import Random
from typing import NamedTuple

from faultline.testing.chaos.chaos_options import ChaosOptions
from faultline.testing.chaos.run_series import Plans
from faultline.testing.chaos.scenario import Planned
from faultline.testing.chaos.swarm import Swarm, sure_faults

#: How many runs should cover every kind of fault between them.
FIRST_RUNS = 3
#: Those runs are picked from this many consecutive seeds.
WINDOW = 10
#: How many ranges of seeds are tried before settling for the best one.
TRIES = 50
LARGEST_SEED = 10**6


class _Opening(NamedTuple):
    """The ``seeds`` to play first from the range at ``start``, and the kinds that they miss."""

    start: int
    seeds: Sequence[int]
    missing_kinds: set[str]


def random_plans(swarm: Swarm, options: ChaosOptions, rng: Random) -> Plans:
    """Plan random runs."""
    seeds = seeds_for(swarm, options, rng)

    def plan(required: frozenset[str]) -> Planned:
        seed = next(seeds)
        return Planned(swarm.draw(seed, required), seed, required=required)

    return Plans(plan, requested=frozenset(options.faults))


def seeds_for(swarm: Swarm, options: ChaosOptions, rng: Random) -> Iterator[int]:
    """Return the seeds of the runs, counting up from the user's seed or from a well-chosen one."""
    if options.seed is None:
        return _choose_seeds(swarm, options.runs, rng)
    return itertools.count(options.seed)


def _choose_seeds(swarm: Swarm, runs: int, rng: Random) -> Iterator[int]:
    """Yield random seeds without end. The first few cover as many kinds of fault as they can."""
    # A single run takes any seed. Otherwise, it would only ever play the most varied scenarios.
    tries = TRIES if runs > 1 else 1
    window_size = min(runs, WINDOW)

    openings = []
    for _ in range(tries):
        start = rng.randint(1, LARGEST_SEED)
        opening = _opening(swarm, range(start, start + window_size))
        openings.append(opening)
        if not opening.missing_kinds:
            break

    # Play the seeds that miss the fewest kinds first, and then the rest of their range in order.
    best = min(openings, key=lambda opening: len(opening.missing_kinds))
    yield from best.seeds
    yield from (seed for seed in itertools.count(best.start) if seed not in best.seeds)


def _opening(swarm: Swarm, window: range) -> _Opening:
    """Pick the first runs from a range of seeds. Each one adds as many kinds as possible."""
    kinds = {kind.drawn_as for kind in swarm.kinds}
    candidates = {seed: sure_faults(swarm.draw(seed).steps) for seed in window}
    seeds: list[int] = []
    missing = set(kinds)
    while missing and candidates and len(seeds) < FIRST_RUNS:
        seed = max(candidates, key=lambda seed: len(candidates[seed] & missing))
        seeds.append(seed)
        missing -= candidates.pop(seed)
    return _Opening(window.start, seeds, missing)
