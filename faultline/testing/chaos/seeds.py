"""Choose the seeds of a chaos test, so that its runs try every kind of fault.

A seed determines its scenario, so only the choice of seeds can help. The seeds are consecutive,
because swarm testing needs that to try each of its plots.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from random import Random

from faultline.testing.chaos.chaos_options import ChaosOptions
from faultline.testing.chaos.run_series import Plans
from faultline.testing.chaos.scenario import Planned
from faultline.testing.chaos.swarm import PLOTS, Swarm, sure_faults

#: How many ranges of seeds are tried before settling for the best one.
TRIES = 50
LARGEST_SEED = 10**6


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
        return itertools.count(_choose_first_seed(swarm, options.runs, rng))
    return itertools.count(options.seed)


def _choose_first_seed(swarm: Swarm, runs: int, rng: Random) -> int:
    """Return a random seed from which the first runs cover as many kinds of fault as they can."""
    # A single run takes any seed. Otherwise, it would only ever play the most varied scenarios.
    if runs == 1:
        return rng.randint(1, LARGEST_SEED)

    # If there are runs for all the plots, start with the first, which is the most promising.
    spacing = PLOTS if runs >= PLOTS else 1
    kinds = {kind.drawn_as for kind in swarm.kinds}
    missed_counts = {}
    for _ in range(TRIES):
        start = rng.randrange(spacing, LARGEST_SEED, spacing)
        seeds = range(start, start + min(runs, PLOTS))
        steps = [step for seed in seeds for step in swarm.draw(seed).steps]
        missed_counts[start] = len(kinds - sure_faults(steps))
        if not missed_counts[start]:
            break
    return min(missed_counts, key=lambda start: missed_counts[start])
