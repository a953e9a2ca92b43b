"""The schedules of swarm testing."""

import pytest

from faultline.cluster.faults.network.partition_options import PartitionOptions, parse_partition
from faultline.testing.chaos.search.aiming import Schedules, kinds_of
from faultline.testing.chaos.search.leaders import candidates, resolved
from faultline.testing.chaos.search.swarm import Swarm
from tests.support.netns import write_inventory

SEEDS = range(-1, -61, -1)


@pytest.fixture
def settings(tmp_path):
    def settings(servers=3, hosts=3, has_leader=True, faults=()):
        names = [f"h{n + 1}" for n in range(servers)]
        programs = [{"name": "node", "command": "./node", "hosts": names}]
        cluster = {"name": "swarm", "connection": "netns", "hosts": hosts}
        document = {"cluster": cluster, "programs": programs}
        inventory = write_inventory(tmp_path / "inventory.toml", document).inventory
        return Schedules(inventory, kinds_of(inventory, faults or ()), 20, 2.5, 1, has_leader)

    return settings


def draw(settings, seeds=SEEDS, **options):
    return [Swarm(settings, seed, **options).draw() for seed in seeds]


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


@pytest.mark.parametrize("first", [-1, -17, -123_456])
def test_ten_runs_include_slow_links_and_a_restart_of_every_node(settings, first):
    scenarios = draw(settings(), range(first, first - 10, -1))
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
    for scenario in draw(settings(), rest=4, hold=4):
        ended = -4
        for step in scenario.steps:
            assert min(step.at - ended, step.until - step.at) > 3.9
            assert "," not in step.run
            ended = step.until
