"""The schedules of swarm testing."""

import re
from dataclasses import replace

import pytest

from faultline.cluster.faults.network.partition_options import PartitionOptions, parse_partition
from faultline.testing.chaos import scenario
from faultline.testing.chaos.chaos_and_check import workload_swarm
from faultline.testing.chaos.chaos_options import ChaosOptions
from faultline.testing.chaos.fault_choices import kinds_for_clients
from faultline.testing.chaos.roles import candidates, resolved
from faultline.testing.chaos.swarm import Swarm
from faultline.testing.chaos.written_scenarios import rehearse
from provision.inventory.inventory_file import load
from tests.support.netns import write_inventory
from tests.testing.chaos.drawing import random_steps

SEEDS = range(-30, 30)


@pytest.fixture
def settings(tmp_path):
    def settings(servers=3, hosts=3, has_leader=True, faults=(), more_programs=()):
        names = [f"h{n + 1}" for n in range(servers)]
        programs = [{"name": "node", "command": "./node", "hosts": names}, *more_programs]
        cluster = {"name": "swarm", "connection": "netns", "hosts": hosts}
        document = {"cluster": cluster, "programs": programs}
        inventory = write_inventory(tmp_path / "inventory.toml", document).inventory
        kinds = kinds_for_clients(inventory, faults)
        return Swarm(inventory, kinds, 20, 2.5, has_clients=True, has_leader=has_leader)

    return settings


def draw(settings, seeds=SEEDS, **options):
    return [replace(settings, **options).draw(seed) for seed in seeds]


def options_of(step):
    words = [word for word in step.words[1:] if word not in ("--reset", "--all")]
    return dict(zip(words[::2], words[1::2], strict=True))


def test_each_seed_has_its_own_schedule_with_a_few_kinds_of_fault(settings):
    scenarios = draw(settings())
    assert scenarios == draw(settings())
    assert len({*scenarios}) == len(SEEDS)
    kinds = [{s.words[0] for s in one.steps if s not in one.conditions} for one in scenarios]
    assert max(map(len, kinds)) == 3
    assert set().union(*kinds) == {"partition", "kill", "pause", "stop", "slow"}


def test_a_seed_differs_from_its_negative_even_if_they_share_a_plot(settings):
    assert settings().draw(10) != settings().draw(-10)


@pytest.mark.parametrize("first", [-5, 1, 123_456])
def test_ten_runs_include_slow_links_and_a_restart_of_every_node(settings, first):
    scenarios = draw(settings(), range(first, first + 10))
    assert any("--delay" in step.words for one in scenarios for step in one.conditions)
    restarts = (s for one in scenarios for s in one.steps if s.words[0] in ("kill", "stop"))
    assert {options_of(step)["--host"].count(",") + 1 for step in restarts} == {1, 2, 3}


@pytest.mark.parametrize("has_leader", [True, False])
@pytest.mark.parametrize(("servers", "hosts"), [(1, 1), (1, 3), (2, 2), (3, 4), (5, 5)])
def test_every_step_has_valid_targets_whatever_the_cluster(settings, servers, hosts, has_leader):
    chosen = settings(servers, hosts, has_leader)
    names = candidates(chosen.inventory)
    for step in (step for one in draw(chosen) for step in one.steps):
        options = options_of(resolved(step, names) if has_leader else step)
        assert float(options.pop("--for")) > 0
        if step.words[0] == "partition":
            shape = {name[2:].replace("-", "_"): value for name, value in options.items()}
            assert parse_partition(chosen.inventory, PartitionOptions(**shape))[0].cuts
        elif options["--process"] == "node":
            assert {*options["--host"].split(",")} <= {*names}


@pytest.mark.parametrize(("fault", "word"), [("kill", "kill"), ("delay", "--delay")])
def test_only_the_chosen_faults_are_drawn(settings, fault, word):
    assert all(word in step.words for one in draw(settings(faults=[fault])) for step in one.steps)


def test_faults_and_pauses_outlast_an_availability_limit_and_spare_the_majority(settings):
    for drawn in draw(settings(), rest=4, hold=4):
        ended = -4
        for step in drawn.steps:
            assert min(step.at - ended, step.until - step.at) > 3.9
            assert "," not in step.run
            ended = step.until


def test_clients_get_delay_loss_and_resets_but_the_word_count_is_spared(settings):
    scenarios = draw(settings(has_leader=False))
    words = {word for one in scenarios for step in one.steps for word in step.words}
    assert {"--delay", "--loss", "--reset"} <= words
    assert not [word for word in words if re.search("worker|redis|driver|{", word)]


def test_a_program_that_runs_on_only_some_candidates_is_targeted_by_host_name(settings):
    proxy = {"name": "proxy", "command": "./proxy", "hosts": ["h1", "h4"]}
    scenarios = draw(settings(hosts=4, more_programs=[proxy]))
    steps = [step for one in scenarios for step in one.steps if "--process proxy" in step.run]
    targets = {host for step in steps for host in options_of(step)["--host"].split(",")}
    assert targets == {"h1", "h4"}


def test_fab_chaos_draws_scenarios_of_the_given_length_that_can_be_saved():
    swarm = workload_swarm(load("inventory.toml"), "stream", ChaosOptions.parse(duration=30))
    for drawn in draw(swarm):
        assert (drawn.workload, drawn.seconds) == ("stream", 30)
        assert drawn.steps
        assert scenario.load(drawn.dump(), "scenario.toml") == drawn


def test_fab_chaos_injects_more_faults_with_a_shorter_interval_or_a_higher_intensity():
    def faults(**options):
        return len(random_steps(load("inventory.toml"), "job", **options))

    assert faults(interval=2.5) > 1.5 * faults()
    assert faults(intensity=3) > 1.5 * faults()


@pytest.mark.parametrize("replication", ["crdt", "single"])
def test_fab_chaos_only_draws_commands_that_suit_the_cluster(tmp_path, replication):
    hosts = [{"name": f"h{n}", "address": f"198.18.0.{n}", "workers": n} for n in (1, 2, 3)]
    document = {
        "cluster": {"name": "swarm", "connection": "netns"},
        "redis": {"replication": replication},
        "hosts": hosts,
        "programs": [{"name": "node", "command": "./node", "hosts": ["h2"]}],
    }
    inventory = write_inventory(tmp_path / "inventory.toml", document).inventory
    steps = random_steps(inventory, "job", seeds=range(10), duration=30)
    by_shape = {re.sub(r"--for \S+|--at \S+", "", step.run): step for step in steps}
    rehearse(str(inventory.path), list(by_shape.values()), "scenario.toml")


@pytest.mark.parametrize("seed", range(10))
def test_required_faults_that_a_seed_does_not_draw_are_added_at_the_end(seed):
    names = frozenset(["kill-redis", "partition", "loss", "pause", "corrupt", "truncate"])
    options = ChaosOptions.parse(faults=sorted(names), duration=10)
    swarm = workload_swarm(load("inventory.toml"), "job", options)
    drawn_times = [step.at for step in swarm.draw(seed).steps]
    completed = swarm.draw(seed, names)
    times = [step.at for step in completed.steps]

    assert scenario.fault_names(completed.steps) == names
    assert times[: len(drawn_times)] == drawn_times
    assert max(times) < completed.seconds
