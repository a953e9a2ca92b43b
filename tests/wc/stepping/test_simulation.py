"""The simulation, with a few fixed seeds. To run it for longer, use `scripts/soak --simulate`.

A failing schedule is printed as a regression test, which you can paste at the end of this file.
"""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from tests.runner.large import large
from tests.wc.stepping.schedules import Schedules, simulate
from tests.wc.support import mutants
from tests.wc.support.cluster import REPOSITORY
from tests.wc.support.machine import run

pytestmark = pytest.mark.cluster

#: A script that runs a few schedules and prints their round trips to Redis.
TRACE = """
from tests.runner import random_examples
from tests.wc.stepping.cluster import stepped_cluster
from tests.wc.stepping.schedules import Schedules
from tests.wc.support.machine import run

random_examples.configure()
with stepped_cluster() as cluster:
    run(lambda: print(cluster.network.log) or Schedules(cluster), runs=2, seed=11, shrink=False)
    print(cluster.network.log)
"""


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=large)])
def test_counts_are_exact_under_random_schedules(stepped, seed):
    simulate(lambda: Schedules(stepped), runs=6, seed=seed)


def test_a_seed_always_produces_the_same_sequence_of_redis_calls():
    first, second = (
        subprocess.check_output(
            [sys.executable, "-c", TRACE], cwd=REPOSITORY, env=os.environ | {"PYTHONHASHSEED": seed}
        )
        for seed in "12"
    )
    assert first.count(b"wc_commit") > 20
    assert first.split() == second.split()


@pytest.mark.parametrize(
    "bug",
    [pytest.param(b, id=b.name, marks=large if b.is_elusive else ()) for b in mutants.PROCESSES],
)
def test_the_simulation_catches_a_deliberate_bug(stepped, monkeypatch, bug):
    bug.plant(monkeypatch)
    with pytest.raises(bug.raises):
        run(lambda: Schedules(stepped), runs=200, seed=1, shrink=False)


def test_a_failing_schedule_is_shrunk_to_a_short_regression_test(stepped, monkeypatch):
    mutants.PROCESSES[0].plant(monkeypatch)
    with pytest.raises(AssertionError) as caught:
        simulate(lambda: Schedules(stepped), runs=200, seed=1)
    source = caught.value.__notes__[0].partition("\n\n")[2]
    assert len(source.splitlines()) <= 5, source

    printed = {"Schedules": Schedules}
    exec(source, printed)
    with pytest.raises(AssertionError):
        printed["test_regression"](stepped)
    monkeypatch.undo()
    printed["test_regression"](stepped)


def test_shrinking_does_not_turn_one_bug_into_another():
    class TwoBugs(RuleBasedStateMachine):
        is_open = False

        @initialize()
        def start(self):
            pass

        @rule()
        def open(self):
            self.is_open = True

        @precondition(lambda self: self.is_open)
        @rule()
        def close(self):
            assert self.is_open, "only a shrunken schedule can get here"
            raise AssertionError("the original bug")

    with pytest.raises(AssertionError, match="the original bug") as caught:
        simulate(TwoBugs, runs=10, seed=1)
    assert "state.open()" in caught.value.__notes__[0]


def test_a_schedule_is_shrunk_even_if_it_only_fails_in_its_final_check():
    class FailsAtTheEnd(RuleBasedStateMachine):
        steps = 0

        @initialize()
        def start(self):
            pass

        @rule()
        def step(self):
            self.steps += 1

        def teardown(self):
            if sys.exception() is None:  # as in `Machine`
                assert self.steps < 2

    with pytest.raises(AssertionError) as caught:
        simulate(FailsAtTheEnd, runs=10, seed=1)
    assert caught.value.__notes__[0].count("state.step()") == 2


def test_a_job_finishes_even_if_a_counted_split_is_retracted_and_then_lost(stepped):
    """h1's driver has split h2/3 in its running sum, but every replica has lost that split."""
    state = Schedules(stepped)
    state.start(head_start=1, speculate=False, batch=2, compact_bytes=1 << 40)
    state.run_all(round_trips=16)
    state.revise(origin="h2", retracted=[3], adds=False)
    state.partition(host="h1", for_long=False)
    state.advance_clock(seconds=1)
    state.settle()
    state.heal()
    state.crash(name="h1", checkpoint=False)
    state.teardown()


def test_a_job_finishes_even_if_every_replica_forgets_a_revision_that_changed_no_counts(stepped):
    """h3's checkpoint has the right counts, but the other hosts need it to confirm the revision."""
    state = Schedules(stepped)
    state.start(head_start=None, compact_bytes=1 << 40)
    state.checkpoint(name="h3")
    state.revise(origin="h2", retracted=[], adds=False)
    state.settle()
    state.cut_power(hosts=("h1", "h2", "h3"))
    state.teardown()
