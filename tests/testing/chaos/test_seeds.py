"""The seeds of a series of runs, with and without clients."""

from random import Random

import pytest

from faultline.testing.chaos.chaos_and_check import workload_swarm
from faultline.testing.chaos.chaos_options import ChaosOptions
from faultline.testing.chaos.fault_choices import choices, kinds_for_clients
from faultline.testing.chaos.seeds import random_plans
from faultline.testing.chaos.swarm import PLOTS, Swarm
from provision.inventory.inventory_file import load
from tests.support.netns import write_inventory

#: A part of the command of each kind of fault that can hit the program "node".
NODE_FAULTS = ["kill ", "pause --process node", "stop ", "slow ", "--delay", "--loss", "--reset"]


@pytest.fixture
def schedules(tmp_path):
    programs = [{"name": "node", "command": "./node"}]
    document = {"cluster": {"name": "seeds", "connection": "netns"}, "programs": programs}
    inventory = write_inventory(tmp_path / "inventory.toml", document).inventory
    kinds = kinds_for_clients(inventory)
    return Swarm(inventory, kinds, 20, 2.5, has_clients=True, has_leader=True)


def client_plans(schedules, luck=0, **options):
    parsed = ChaosOptions.parse(**options)
    plans = random_plans(schedules, parsed, Random(luck))
    return [plans.next(frozenset()) for _ in range(parsed.runs)]


def word_count_plans(luck=0, **options):
    parsed = ChaosOptions.parse(**options)
    swarm = workload_swarm(load("inventory.toml"), "job", parsed)
    return client_plans(swarm, luck, **options)


def steps_of(plans):
    return [step for plan in plans for step in plan.scenario.steps]


@pytest.mark.parametrize("luck", range(10))
def test_ten_runs_with_clients_try_every_kind_of_fault(schedules, luck):
    steps = steps_of(client_plans(schedules, luck, runs=10))
    commands = "\n".join(step.run for step in steps)
    assert [fault for fault in NODE_FAULTS if fault not in commands] == []


@pytest.mark.parametrize("luck", range(10))
def test_ten_runs_of_the_word_count_try_every_kind_of_fault(luck):
    steps = steps_of(word_count_plans(luck, runs=10, duration=30))
    assert {step.kind.drawn_as for step in steps} == set(choices(load("inventory.toml")))


def test_chosen_seeds_are_consecutive_and_begin_with_the_first_plot(schedules):
    seeds = [plan.seed for plan in client_plans(schedules, runs=25)]
    assert seeds[0] % PLOTS == 0
    assert seeds == list(range(seeds[0], seeds[0] + 25))


def test_the_seed_of_each_run_gives_the_same_scenario_again(schedules):
    for plan in client_plans(schedules, runs=4):
        assert schedules.draw(plan.seed) == plan.scenario
    for plan in word_count_plans(runs=4):
        assert word_count_plans(seed=plan.seed) == [plan]


def test_a_seed_that_the_user_gives_is_followed_by_the_next_ones(schedules):
    assert [plan.seed for plan in word_count_plans(seed=7, runs=3)] == [7, 8, 9]
    assert [plan.seed for plan in client_plans(schedules, seed=7, runs=3)] == [7, 8, 9]
    assert [plan.seed for plan in word_count_plans(seed=-1, runs=3)] == [-1, 0, 1]


def test_seeds_are_chosen_even_if_the_runs_are_too_short_for_every_fault():
    assert len({plan.seed for plan in word_count_plans(runs=3, duration=5)}) == 3
