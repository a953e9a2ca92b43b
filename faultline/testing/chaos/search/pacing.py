"""Fit the length of random faults to the time that a system takes to replace its leader.

A fault that ends before the failover tests little, and one that lasts much longer wastes time. A
seed must still name one schedule, so each of the INTERVALS has a range of seeds, and the search
moves on to the range that suits what its earlier runs observed.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from random import Random
from statistics import median

from faultline.testing.chaos.chaos_options import ChaosOptions
from faultline.testing.chaos.nemesis import StepOutcome
from faultline.testing.chaos.roles import LEADER, ROLE
from faultline.testing.chaos.run_series import Plans
from faultline.testing.chaos.scenario import Planned
from faultline.testing.chaos.scenario_runner import Played
from faultline.testing.chaos.seeds import LARGEST_SEED, seeds_for
from faultline.testing.chaos.swarm import MIXED_PLOTS, PLOTS, Swarm
from provision.agent.traits import Trait

#: The average length of a fault, until a failover has been seen, and the choices after that.
INTERVAL = 2.5
INTERVALS = (1.5, 2.0, 2.5, 3.5, 5.0, 7.0, 10.0)
#: The seeds of the first of the INTERVALS start here. A search may count past LARGEST_SEED.
FIRST_SIZED_SEED = 70_000_000
SEEDS_PER_INTERVAL = 2 * LARGEST_SEED
#: An average fault should last this many times as long as a failover.
FAILOVERS_PER_FAULT = 2
#: The default length of a run, in seconds. It grows with the interval, so that an attack fits.
RUN_SECONDS = 10.0
#: Runs of mixed faults are longer, because some bugs need several faults in a row on the same node.
MIXED_RUN_SECONDS = 20.0
#: A fault with one of these traits should make the other hosts replace a leader.
REMOVALS = frozenset((Trait.CUTS_OFF, Trait.FREEZES, Trait.RESTARTS))


def paced_plans(swarm: Swarm, options: ChaosOptions, rng: Random) -> Plans:
    """Plan random runs. They follow the failover time, unless the user sets a seed or interval."""
    seeds = seeds_for(_sized(swarm, options, seed=0), options, rng)
    failovers: list[float] = []
    may_adapt = options.seed is None and options.interval is None

    def plan(required: frozenset[str]) -> Planned:
        seed = next(seeds)
        if may_adapt and failovers:
            seed += _first_seed_for(failovers)
        scenario = _sized(swarm, options, seed).draw(seed, required)
        return Planned(scenario, seed, required=required)

    return Plans(plan, frozenset(options.faults), lambda run: failovers.extend(failovers_in(run)))


def _sized(swarm: Swarm, options: ChaosOptions, seed: int) -> Swarm:
    """Return the swarm with the interval and the length of a seed's run."""
    interval = options.interval or interval_of(seed)
    usual_seconds = MIXED_RUN_SECONDS if seed % PLOTS in MIXED_PLOTS else RUN_SECONDS
    seconds = options.seconds or usual_seconds * max(1, interval / INTERVAL)
    return replace(swarm, interval=interval, seconds=seconds)


def _first_seed_for(failovers: Sequence[float]) -> int:
    """Return where the seeds of the shortest interval that suits the failovers so far begin."""
    # Until a failover is seen, we only know that it takes longer than the first faults lasted.
    failover = median([seconds for seconds in failovers if seconds < math.inf] or [INTERVAL])
    too_short = [interval for interval in INTERVALS if interval < FAILOVERS_PER_FAULT * failover]
    index = min(len(too_short), len(INTERVALS) - 1)
    return FIRST_SIZED_SEED + index * SEEDS_PER_INTERVAL


def interval_of(seed: int) -> float:
    """Return the average length of a seed's faults, unless the user has chosen one."""
    index = (seed - FIRST_SIZED_SEED) // SEEDS_PER_INTERVAL
    return INTERVALS[index] if 0 <= index < len(INTERVALS) else INTERVAL


def failovers_in(run: Played) -> Iterator[float]:
    """Yield how long each failover took while the leader was the only host with a fault.

    If such a fault was long but there was no failover, yield infinity.
    """
    faults = [outcome for outcome in run.steps if outcome.took_effect]
    for fault in filter(_removes_only_the_leader, faults):
        others = [other for other in faults if other is not fault and other.until > fault.began]
        alone_until = min([fault.until, *(other.began for other in others)])

        elections = [at for at, _ in run.elections if fault.began < at <= alone_until]
        if elections:
            yield elections[0] - fault.began
        elif alone_until - fault.began >= INTERVAL:
            yield math.inf


def _removes_only_the_leader(outcome: StepOutcome) -> bool:
    step = outcome.step
    roles = [role[0] for role in ROLE.finditer(step.run)]
    is_removal = not step.only_slows and not REMOVALS.isdisjoint(step.traits)
    return roles == [LEADER] and is_removal
