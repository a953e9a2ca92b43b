"""The random schedules of runs with clients."""

import re
import zlib

import pytest

from faultline.testing.chaos.search.aiming import Schedules, kinds_of
from tests.support.netns import write_inventory


@pytest.fixture
def draw(tmp_path):
    """A function that draws a long schedule for three nodes and a proxy on a fourth host."""
    programs = [
        {"name": "node", "command": "./node", "hosts": ["h1", "h2", "h3"]},
        {"name": "proxy", "command": "./proxy", "hosts": ["h1", "h4"]},
    ]
    cluster = {"name": "aim", "connection": "netns", "hosts": 4}
    document = {"cluster": cluster, "programs": programs}
    inventory = write_inventory(tmp_path / "inventory.toml", document).inventory

    def draw(seed=1, has_leader=True):
        kinds = kinds_of(inventory)
        return Schedules(inventory, kinds, 1000, 2.5, 1, has_leader).draw(seed)

    return draw


def test_the_same_seed_draws_the_same_schedule(draw):
    assert draw(1) == draw(1) != draw(2)


def test_schedules_include_delay_loss_and_resets_but_spare_the_word_count(draw):
    words = {word for step in draw(has_leader=False).steps for word in step.words}
    assert {"--delay", "--loss", "--reset", "kill", "pause", "stop", "slow"} <= words
    assert not [word for word in words if re.search("worker|redis|driver|{", word)]


def test_most_faults_hit_the_leader_and_some_strike_again_around_the_election(draw):
    steps = [step for step in draw().steps if "--process node" in step.run]
    targets = [step.words[step.words.index("--host") + 1] for step in steps]
    assert set(targets) == {"{leader}", "{new_leader}", "{follower1}", "{follower2}"}
    assert targets.count("{leader}") > len(targets) / 2


def test_a_program_that_runs_on_only_some_candidates_is_targeted_by_host_name(draw):
    steps = [step for step in draw().steps if "--process proxy" in step.run]
    assert {step.words[step.words.index("--host") + 1] for step in steps} == {"h1", "h4"}


def test_a_released_seed_keeps_its_schedule(draw):
    assert zlib.crc32(draw(1).dump().encode()) == 2134948051
