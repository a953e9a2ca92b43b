"""Which faults chaos runs draw, including the user's own and new built-in ones."""

import itertools
from random import Random

import pytest

from faultline.cluster.faults.kind import Kind
from faultline.cluster.faults.registry import KINDS
from faultline.testing.chaos import scenario
from faultline.testing.chaos.chaos_and_check import workload_swarm
from faultline.testing.chaos.chaos_options import ChaosOptions
from faultline.testing.chaos.fault_choices import kinds_for_clients
from faultline.testing.chaos.scenario import Scenario, Step
from faultline.testing.chaos.swarm import Swarm
from faultline_common.reporting.exit_codes import UsageError
from provision.agent.traits import Trait
from tests.support.netns import unique_name, write_inventory

LEAVE = {"name": "leave", "inject": "./leave {seed}", "heal": "./join"}
COMPACT = {"name": "compact", "inject": "sh -c 'seed=1; ./compact ${seed}'"}


@pytest.fixture
def inventory_with(tmp_path):
    def inventory_with(*faults):
        document = {
            "cluster": {"name": unique_name(), "connection": "netns", "disk": "2GiB"},
            "programs": [{"name": "node", "command": "./node"}],
        }
        if faults:
            document["faults"] = list(faults)
        return write_inventory(tmp_path / "inventory.toml", document).inventory

    return inventory_with


def scenarios(inventory, faults=(), intensity=1):
    """Return 30 scenarios of `fab chaos`, followed by 30 for clients."""
    options = ChaosOptions.parse(faults=faults, duration=20, interval=2.5, intensity=intensity)
    kinds = kinds_for_clients(inventory, faults)
    swarms = [
        workload_swarm(inventory, "job", options),
        Swarm(inventory, kinds, 20, 2.5, intensity, has_clients=True, has_leader=True),
    ]
    return [swarm.draw(seed) for swarm in swarms for seed in range(30)]


def steps_of(drawn):
    return [step for one in drawn for step in one.steps]


def overlap(step, other):
    return step.at < other.until and other.at < step.until


def most_active_custom_faults(drawn):
    counts = []
    for one in drawn:
        steps = [step for step in one.steps if step.custom_name]
        counts += [sum(other.at <= step.at < other.until for other in steps) for step in steps]
    return max(counts)


def test_new_kinds_and_the_users_faults_are_only_drawn_on_request(inventory_with, monkeypatch):
    new_kind = Kind(name="abort", traits=(Trait.KILLS, Trait.RESTARTS), drawn_as="abort")
    monkeypatch.setitem(KINDS, "abort", new_kind)
    inventory = inventory_with(LEAVE, COMPACT | {"name": "pause"})

    commands = {step.words[0] for step in steps_of(scenarios(inventory))}
    assert commands == {
        *("kill-redis", "kill-worker", "kill-driver", "stop-redis"),
        *("pause-worker", "slow-worker", "crash-worker"),
        *("partition", "kill", "pause", "slow", "stop", "fill-disk", "power-cut"),
    }
    assert {step.words[0] for step in steps_of(scenarios(inventory, ["abort"]))} == {"abort"}


def test_a_restart_is_drawn_on_request(inventory_with):
    steps = steps_of(scenarios(inventory_with(), ["restart"]))
    assert all(step.run.startswith("restart --process node --host ") for step in steps)
    assert not any(step.has_option("--for") for step in steps)


def test_clock_steps_in_both_directions_are_drawn_on_request(inventory_with):
    steps = steps_of(scenarios(inventory_with(), ["skew-clock"]))
    assert all(step.has_option("--host") and step.has_option("--for") for step in steps)
    directions = {(step.has_option("--back"), step.has_option("--forward")) for step in steps}
    assert directions == {(True, False), (False, True)}


def test_the_users_fault_wins_over_a_built_in_one_with_its_name(inventory_with):
    inventory = inventory_with(LEAVE | {"name": "pause"}, LEAVE | {"name": "delay"})
    steps = steps_of(scenarios(inventory, ["pause", "delay"]))
    assert {step.custom_name for step in steps} == {"pause", "delay"}


@pytest.mark.parametrize("max_active", [1, 2])
def test_only_so_many_custom_faults_are_active_at_once(inventory_with, max_active):
    limit = {"max_active": max_active}
    inventory = inventory_with(LEAVE | limit, COMPACT | limit)
    drawn = scenarios(inventory, ["leave", "compact", "kill"], intensity=4)
    assert most_active_custom_faults(drawn) == max_active

    for step in steps_of(drawn):
        if step.custom_name:
            assert "," not in step.run
            assert step.has_option("--seed") == step.has_option("--for") == ("leave" in step.words)


def test_a_swarm_injects_custom_faults_between_other_faults_and_during_them(inventory_with):
    swarms = scenarios(inventory_with(LEAVE), ["partition", "kill", "leave"])[30:]
    meetings = set()
    for one in swarms:
        leaves = [step for step in one.steps if step.custom_name]
        others = [step for step in one.steps if not step.custom_name]
        for leave, other in itertools.product(leaves, others):
            meetings.add((other.words[0], overlap(leave, other), leave.at < other.at))
    assert len(meetings) == 2 * 2 * 2


def test_a_written_step_gets_a_seed_if_it_needs_one(inventory_with):
    runs = [
        "inject leave",
        "corrupt",
        "inject leave --seed=5",
        "inject leave --off",
        "inject compact",
    ]
    written = Scenario.of([Step(1, run) for run in runs])
    seeded = scenario.with_seeds(written, inventory_with(LEAVE, COMPACT), Random(1))
    assert seeded.steps[0].run.startswith("inject leave --seed ")
    assert seeded.steps[1].run.startswith("corrupt --seed ")
    assert seeded.steps[2:] == written.steps[2:]


def test_a_misspelled_fault_is_refused_with_the_users_faults_among_the_choices(inventory_with):
    with pytest.raises(UsageError, match=r"leave.*leav"):
        kinds_for_clients(inventory_with(LEAVE), ["leav"])


def test_a_run_damages_files_on_only_one_host_and_each_step_has_a_seed(inventory_with):
    drawn = scenarios(inventory_with(), ["corrupt", "truncate", "kill"], intensity=2)
    damaged_hosts = set()
    for one in drawn:
        steps = [step for step in one.steps if Trait.DAMAGES_DATA in step.traits]
        hosts = {step.words[step.words.index("--host") + 1] for step in steps}
        assert len(hosts) <= 1
        assert all(step.has_option("--seed") for step in steps)
        assert not any(overlap(*pair) for pair in itertools.combinations(steps, 2))
        damaged_hosts |= hosts
    assert damaged_hosts == {"h1", "h2", "h3"}
    names = {step.fault_name(["corrupt", "truncate"]) for step in steps_of(drawn)}
    assert names == {"corrupt", "truncate", "kill"}


def test_only_fab_chaos_damages_the_files_of_the_word_count(inventory_with):
    def programs(drawn):
        return {step.words[step.words.index("--process") + 1] for step in steps_of(drawn)}

    drawn = scenarios(inventory_with(), ["corrupt"])
    assert programs(drawn[:30]) == {"node", "redis", "driver"}
    assert programs(drawn[30:]) == {"node"}
