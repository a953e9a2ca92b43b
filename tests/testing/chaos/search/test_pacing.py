"""Fitting the faults to the failover time."""

import math
from random import Random

import pytest

from faultline.history.verdict import Verdict
from faultline.testing.chaos.chaos_options import ChaosOptions
from faultline.testing.chaos.fault_choices import kinds_for_clients
from faultline.testing.chaos.nemesis import Effect, StepOutcome
from faultline.testing.chaos.scenario import Scenario, Step
from faultline.testing.chaos.scenario_runner import Played
from faultline.testing.chaos.search.pacing import failovers_in, paced_plans
from faultline.testing.chaos.swarm import Swarm
from tests.support.netns import write_inventory

ISOLATE = (10, "partition --isolate {leader} --for 6")


def run_with(steps, elections):
    outcomes = [StepOutcome(Step(at, run), Effect.HIT, at, at) for at, run in steps]
    winners = [(at, "h1") for at in (0, *elections)]
    return Played(Scenario("none", 0, ()), Verdict("valid", ""), outcomes, elections=winners)


@pytest.mark.parametrize(
    ("steps", "elections", "failovers"),
    [
        ([ISOLATE], [11.5, 13], [1.5]),
        ([ISOLATE], [], [math.inf]),
        ([(10, "kill --host {leader} --for 0.1")], [], []),
        ([ISOLATE, (10.5, "kill --host {follower1} --for 4")], [15], []),
        ([(0, "partition --groups 'h1|h2' --delay 90ms --for 99"), ISOLATE], [12], []),
        ([(10, "partition --between {leader}:{follower1} --for 6")], [], []),
        ([(10, "slow --host {leader} --cpu 10 --for 6")], [], []),
    ],
)
def test_a_failover_is_timed_only_while_the_leader_alone_is_gone(steps, elections, failovers):
    assert list(failovers_in(run_with(steps, elections))) == failovers


@pytest.fixture
def plans_after(tmp_path):
    """Return a function that plans ten runs after one with a failover of some seconds."""
    document = {"cluster": {"name": "pace"}, "programs": [{"name": "node", "command": "./node"}]}
    inventory = write_inventory(tmp_path / "inventory.toml", document).inventory
    swarm = Swarm(inventory, kinds_for_clients(inventory), 1, 1, has_clients=True, has_leader=True)

    def plans_after(failover, **options):
        plans = paced_plans(swarm, ChaosOptions.parse(runs=10, **options), Random(0))
        plans.observe(run_with([ISOLATE], [10 + failover]))
        return [plans.next(frozenset()) for _ in range(10)]

    return plans_after


def test_a_slower_failover_gets_longer_faults(plans_after):
    def longest(plans):
        faults = (set(plan.scenario.steps) - set(plan.scenario.conditions) for plan in plans)
        return max(step.seconds for steps in faults for step in steps)

    assert longest(plans_after(4)) > 3 * longest(plans_after(0.5))


@pytest.mark.parametrize("options", [{"seed": 3}, {"interval": 2}])
def test_the_users_seed_or_interval_is_kept(plans_after, options):
    assert plans_after(0.5, **options) == plans_after(4, **options)


@pytest.mark.parametrize("failover", [0.5, 2, 5.9])
def test_a_seed_names_one_schedule_whatever_the_failover(plans_after, failover):
    for plan in plans_after(failover):
        assert plans_after(1, seed=plan.seed)[0] == plan
