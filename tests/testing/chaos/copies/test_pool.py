"""Handing out runs to forked workers. The runs are fakes, which wait for each other in files."""

import os
import signal
import time
import warnings
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from unittest.mock import Mock

import pytest

from faultline import Error
from faultline.history.verdict import Verdict
from faultline.testing.chaos.copies import machine_load, worker
from faultline.testing.chaos.copies import pool as pool_module
from faultline.testing.chaos.copies.doubts import must_repeat_alone
from faultline.testing.chaos.copies.machine_load import MachineLoad
from faultline.testing.chaos.copies.pool import ClusterPool, Task
from faultline.testing.chaos.scenario import Planned, Scenario
from faultline.testing.chaos.scenario_runner import Played
from tests.support.netns import poll, write_inventory

SCENARIO = Scenario("none", 0, ())


def result(*anomalies, verdict=None):
    verdict = verdict or ("invalid" if anomalies else "valid")
    played = Played(SCENARIO, Verdict(verdict, "the reason", anomalies=anomalies), ())
    return replace(played, facts={"pid": os.getpid()})


@pytest.fixture
def open_pool(tmp_path, monkeypatch):
    """Return a function that opens a pool in which a run is a call of `play(seed)`."""

    @contextmanager
    def temporary_copy(inventory, **_):
        marker = tmp_path / f"copy-{os.getpid()}"
        try:
            marker.touch()
            yield inventory
        finally:
            marker.unlink()

    def open_pool(play, jobs, connection="netns", load=0):
        cluster = {"name": "pool", "connection": connection}
        inventory = write_inventory(tmp_path / "inventory.toml", {"cluster": cluster}).inventory
        workload = Mock(inventory=inventory, in_worker=lambda *_: nullcontext(Mock()))
        for module in (worker, pool_module):
            monkeypatch.setattr(module, "play", lambda _, plan, *__: play(plan.seed))
        monkeypatch.setattr(MachineLoad, "since", lambda *_: load)
        return ClusterPool(workload, jobs, Mock())

    monkeypatch.setattr(worker, "temporary_copy", temporary_copy)
    monkeypatch.setattr(MachineLoad, "has_memory_for_a_copy", lambda _: True)
    monkeypatch.setattr(machine_load, "_has_every_core", lambda: True)
    monkeypatch.setattr(pool_module, "most_clusters", lambda: 3)
    yield open_pool
    assert not list(tmp_path.glob("copy-*"))


def play_each(pool, count):
    return pool.play_each(count, lambda seed: Task(Planned(SCENARIO, seed), f"run {seed}"))


def meet(folder, seed, count):
    """Wait until `count` runs are in progress."""
    (folder / f"run-{seed}").touch()
    poll(lambda: len(list(folder.glob("run-*"))) >= count)


@pytest.mark.parametrize("jobs", [None, 3])
def test_runs_are_played_at_once_on_as_many_clusters_as_allowed(open_pool, tmp_path, jobs):
    def play(seed):
        meet(tmp_path, seed, 3)
        return result()

    with open_pool(play, jobs) as pool:
        runs = list(play_each(pool, 7))
        assert len(list(tmp_path.glob("copy-*"))) == 2
    assert sorted(run.task.plan.seed for run in runs) == list(range(7))
    assert len({run.played.facts["pid"] for run in runs}) == pool.most_at_once == 3


def test_a_busy_machine_gets_no_copies(open_pool, monkeypatch):
    forks = Mock(wraps=worker.Worker)
    monkeypatch.setattr(pool_module, "Worker", forks)
    with open_pool(lambda _: result(), None, load=4) as pool:
        assert len(list(play_each(pool, 2))) == 2
    assert forks.call_count == 1


@pytest.mark.parametrize(("count", "jobs", "connection"), [(1, 2, "netns"), (2, 2, "loopback")])
def test_the_caller_plays_the_runs_if_copies_are_no_use(open_pool, count, jobs, connection):
    with open_pool(lambda _: result(), jobs, connection) as pool:
        assert {run.played.facts["pid"] for run in play_each(pool, count)} == {os.getpid()}


def killed():
    os.kill(os.getpid(), signal.SIGKILL)


def cannot_start():
    raise Error("The programs did not start.")


@pytest.mark.parametrize(
    ("failure", "load"),
    [(lambda: result("no-recovery"), 0), (lambda: result("diverged"), 6), (cannot_start, 0)],
)
def test_a_run_that_the_others_may_have_spoiled_is_repeated_alone(
    open_pool, tmp_path, monkeypatch, failure, load
):
    caller = os.getpid()

    def play(seed):
        if os.getpid() == caller:
            assert (tmp_path / "ended").exists()
            return result()
        meet(tmp_path, seed, 2)
        if seed == 0:
            return failure()
        poll((tmp_path / "failed").exists)
        (tmp_path / "ended").touch()
        return result()

    def receive(self, original=worker.Worker.receive):
        message = original(self)
        if isinstance(message, Played | worker.Failed):
            (tmp_path / "failed").touch()
        return message

    monkeypatch.setattr(worker.Worker, "receive", receive)
    with open_pool(play, 2, load=load) as pool:
        runs = list(play_each(pool, 2))
    assert ("passed alone" in str(runs[1].played.verdict.findings)) == (failure != cannot_start)
    assert [(run.number, run.played.verdict.verdict) for run in runs] == [
        (1, "valid"),
        (0, "valid"),
    ]


def test_a_run_that_may_have_broken_its_cluster_is_not_repeated(open_pool):
    with open_pool(lambda _: replace(result("no-recovery"), is_repeatable=False), 2) as pool:
        assert next(play_each(pool, 2)).played.facts["pid"] != os.getpid()


def test_the_runs_that_nobody_waits_for_are_cancelled(open_pool, tmp_path, monkeypatch):
    def play(_workload, plan, _show, _probation, stop):
        meet(tmp_path, plan.seed, 2)
        if plan.seed == 1:
            stop.wait()
            (tmp_path / "cancelled").touch()
        return result()

    with open_pool(None, 2) as pool:
        monkeypatch.setattr(worker, "play", play)
        next(play_each(pool, 2))
        poll((tmp_path / "cancelled").exists)


def test_the_run_of_a_killed_worker_is_repeated(open_pool, monkeypatch):
    caller = os.getpid()
    monkeypatch.setattr(worker, "temporary_copy", lambda original, **_: nullcontext(original))
    with open_pool(lambda _: result() if os.getpid() == caller else killed(), 2) as pool:
        assert sorted(run.number for run in play_each(pool, 3)) == [0, 1, 2]


def test_the_search_goes_on_if_no_copy_can_be_made(open_pool, monkeypatch):
    monkeypatch.setattr(worker, "temporary_copy", lambda _, **__: cannot_start())
    with open_pool(lambda _: result(), 2) as pool:
        assert sorted(run.number for run in play_each(pool, 3)) == [0, 1, 2]


@pytest.mark.parametrize(("load", "is_blamed"), [(0, True), (100, False)])
def test_a_missed_deadline_stands_only_if_the_machine_was_not_overloaded(
    open_pool, load, is_blamed
):
    with open_pool(lambda _: result("outage"), 2, load=load) as pool:
        played = next(play_each(pool, 2)).played
    assert played.is_invalid
    assert ("too busy to tell" in str(played.error)) != is_blamed


def test_closing_the_pool_interrupts_the_runs_and_waits_for_their_cleanup(open_pool, tmp_path):
    def play(seed):
        try:
            meet(tmp_path, seed, 3)
            time.sleep(0 if seed == 0 else 600)
            return result("lost")
        finally:
            (tmp_path / f"healed-{seed}").touch()

    with open_pool(play, 3) as pool:
        assert next(play_each(pool, 3)).played.is_invalid
    assert len(list(tmp_path.glob("healed-*"))) == 3


def test_the_copies_go_when_the_caller_is_killed(open_pool, tmp_path):
    def play(seed):
        meet(tmp_path, seed, 3)
        time.sleep(600)

    if (caller := os.fork()) == 0:
        try:
            with open_pool(play, 3) as pool:
                list(play_each(pool, 3))
        finally:
            os._exit(1)

    meet(tmp_path, "test", 4)
    os.kill(caller, signal.SIGKILL)
    os.waitpid(caller, 0)
    poll(lambda: not list(tmp_path.glob("copy-*")))


def test_a_workers_warning_reaches_the_caller(open_pool):
    def play(_seed):
        warnings.warn("a link was left open", stacklevel=1)
        return result()

    with pytest.warns(UserWarning, match="left open"), open_pool(play, 2) as pool:
        list(play_each(pool, 2))


@pytest.mark.parametrize(
    ("played", "is_only_late", "may_be_overload"),
    [
        (result(), False, False),
        (result("outage", "no-recovery"), True, True),
        (result("check: outage"), True, True),
        (result("diverged"), False, True),
        (result("check: test_bank.py:7"), False, True),
        (result(verdict="unknown"), False, True),
        (replace(result(verdict="unknown"), error=Error("A client failed.")), False, True),
        (replace(result("lost"), error=Error("A client failed.")), False, False),
        (result("not-linearizable", "no-recovery"), False, False),
    ],
)
def test_which_results_depend_on_timing(played, is_only_late, may_be_overload):
    assert must_repeat_alone(played, load=0, is_replay=False) == is_only_late
    assert must_repeat_alone(played, load=6, is_replay=False) == may_be_overload
