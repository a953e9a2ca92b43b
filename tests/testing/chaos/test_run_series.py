"""The loop that both workloads share, with a fake workload and a fake cluster."""

import itertools
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest

from faultline import Error
from faultline.history.circumstances import Circumstances
from faultline.history.recorded_run import RecordedRun
from faultline.history.recording import History
from faultline.history.verdict import Verdict
from faultline.testing.chaos.aftermath import Exits, Readiness
from faultline.testing.chaos.copies.pool import ClusterPool
from faultline.testing.chaos.events import Events
from faultline.testing.chaos.nemesis import Effect, StepOutcome
from faultline.testing.chaos.run_series import REDRAWS, Plans, play_series, repeating
from faultline.testing.chaos.scenario import Planned, Scenario, Step
from faultline.testing.chaos.scenario_runner import Played, play
from faultline_common.reporting.result import Listener
from provision.inventory.inventory_file import load

KILL = Step(0, "kill-worker --host h1")
PARTITION = Step(0, "partition --isolate h1 --for 1")
REPLIES = {
    "kill-worker": {"killed": [{"host": "h1", "target": "worker-0"}]},
    "kill-driver": {"killed": [], "errors": [{"target": "h1 driver", "error": "not running"}]},
    "partition": {"faults": [{"id": "partition-1", "host": "h1", "target": "partition-1"}]},
}


@pytest.fixture
def workload(monkeypatch):
    """A workload whose load does nothing. Its runs are valid, and keep their `Aftermath`."""
    monkeypatch.setattr("faultline.testing.chaos.aftermath.HEAL_PAUSE_SECONDS", 0)
    workload = Mock(inventory=load("inventory.toml"))
    workload.save.return_value = Path("runs/saved")
    workload.cluster.run.side_effect = lambda command, *_, **__: REPLIES[command]
    workload.cluster.heal.return_value = {"healed": []}
    workload.cluster.faults.return_value = {"faults": []}
    history = History()
    workload.load = Mock(history=history, running=nullcontext, begin=history.now)
    workload.load.aim.side_effect = lambda step, *_: step
    workload.load.recorded.return_value = RecordedRun([], Circumstances())
    workload.load.check.return_value = Verdict("valid", "")
    workload.load.complete.return_value = result()
    workload.prepare.return_value = workload.load
    return workload


def result(steps=(), **fields):
    return Played(Scenario("none", 0, ()), Verdict("valid", ""), steps, **fields)


def aftermath_of(workload, *steps):
    play(workload, Planned(Scenario("none", 0, steps)), print)
    return workload.load.complete.call_args.args[1]


def effects(workload, *steps):
    return [outcome.effect for outcome in aftermath_of(workload, *steps).steps]


def test_a_step_takes_effect_only_if_its_command_hits_something(workload):
    hit, missed = aftermath_of(workload, KILL, Step(0, "kill-driver")).steps
    assert (hit.effect, missed.effect) == (Effect.HIT, Effect.FAILED)
    assert "not running" in missed.error


@pytest.mark.parametrize(("packets", "effect"), [(0, Effect.NO_TRAFFIC), (1, Effect.HIT)])
def test_a_partition_takes_effect_only_if_a_packet_runs_into_it(workload, packets, effect):
    workload.cluster.faults.return_value = {"faults": [{"id": "partition-1", "packets": packets}]}
    assert effects(workload, PARTITION) == [effect]


def test_the_load_can_skip_a_step_or_cancel_the_rest(workload):
    def aim(step, _busy_seconds, stop):
        if step == PARTITION:
            stop.set()

    workload.load.aim.side_effect = aim
    late = Step(600, KILL.run)
    assert effects(workload, KILL, PARTITION, late) == [Effect.SKIPPED, *[Effect.CANCELLED] * 2]
    workload.cluster.run.assert_not_called()


def test_a_step_is_aimed_at_the_source_of_the_latest_event(workload, monkeypatch):
    monkeypatch.setattr(Events, "source_of", Mock(side_effect=["h2", None]))
    waiting = Step(0, "kill-worker --host {source} --on-log 'took over' --within=2s")
    following = Step(0, "partition --isolate {source} --for 1")

    steps = [waiting, following, waiting, following]
    assert effects(workload, *steps) == [Effect.HIT] * 2 + [Effect.NO_EVENT] * 2
    assert Events.source_of.call_args.args[0] == ("--on-log", "took over", 2)
    assert {call.args for call in workload.cluster.run.call_args_list} == {
        ("kill-worker", "--host", "h2"),
        ("partition", "--isolate", "h2", "--for", "1"),
    }


@pytest.mark.parametrize(("verdict", "looks"), [("valid", 2), ("invalid", 1)])
def test_a_restarted_program_is_watched_unless_the_run_has_failed(
    workload, monkeypatch, verdict, looks
):
    runner = "faultline.testing.chaos.scenario_runner"
    later = Exits(errors={"h1": "gone"})
    find_exits = Mock(side_effect=[Exits(), later])
    monkeypatch.setattr(f"{runner}.find_exits", find_exits)
    monkeypatch.setattr(f"{runner}.program_hosts", lambda _: ["h1"])
    monkeypatch.setattr(f"{runner}.await_programs", lambda *_: Readiness())
    monkeypatch.setattr(f"{runner}.time", Mock())
    workload.load.check.return_value = Verdict(verdict, "")

    play(workload, Planned(Scenario("none", 0, (KILL,))), print, probation=600)
    assert find_exits.call_count == workload.load.check.call_count == looks


@pytest.mark.parametrize("stage", ["begin", "work", "aim"])
def test_an_interrupted_run_starts_no_more_steps_and_heals_its_faults(workload, stage):
    setattr(workload.load, stage, Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        play(workload, Planned(Scenario.of([PARTITION, Step(600, KILL.run)])), print)
    workload.cluster.heal.assert_called_once_with(all=True)
    assert "kill-worker" not in str(workload.cluster.run.call_args_list)


def test_healing_is_repeated_until_it_succeeds(workload):
    workload.cluster.heal.side_effect = [Error("No route to h1."), {"healed": []}]
    assert aftermath_of(workload, KILL).heal_error == ""
    assert workload.cluster.heal.call_count == 2


def test_a_run_is_still_judged_if_healing_keeps_failing(workload):
    workload.cluster.heal.side_effect = Error("No route to h1.")
    assert aftermath_of(workload, KILL).heal_error == "No route to h1."


def series(workload, plans, runs):
    with ClusterPool(workload, 1, Listener()) as pool:
        return list(play_series(pool, plans, runs, Listener()))


def seeds_of_series(workload, runs, seeds):
    seeds = iter(seeds)
    plans = Plans(lambda _: Planned(Scenario("none", 0, ()), next(seeds)))
    return [run.seed for run in series(workload, plans, runs)]


def test_a_random_run_whose_faults_had_no_effect_is_replaced(workload):
    workload.load.complete.side_effect = [result(), result(is_idle=True), result()]
    assert seeds_of_series(workload, 2, itertools.count(-1)) == [-1, 1]
    assert workload.save.call_count == 2


def test_a_written_scenario_counts_even_if_its_faults_had_no_effect(workload):
    workload.load.complete.return_value = result(is_idle=True)
    assert seeds_of_series(workload, 1, [None]) == [None]


def test_a_series_ends_even_if_no_fault_ever_has_an_effect(workload):
    workload.load.complete.return_value = result(is_idle=True)
    assert seeds_of_series(workload, 1, itertools.count(1)) == [REDRAWS + 1]


def test_the_last_run_must_make_up_for_the_requested_faults_that_have_not_taken_effect(workload):
    first = result([StepOutcome(KILL, Effect.HIT), StepOutcome(PARTITION, Effect.NO_TRAFFIC)])
    workload.load.complete.side_effect = [first, result()]
    plan = Mock(return_value=Planned(Scenario("none", 0, ())))
    plans = Plans(plan, requested=frozenset(["kill-worker", "partition", "pause"]))
    series(workload, plans, 2)
    assert [call.args[0] for call in plan.call_args_list] == [set(), {"partition", "pause"}]


def test_a_replay_requires_the_faults_that_must_have_been_named(workload):
    steps = [KILL, PARTITION, Step(1, "inject leave"), Step(2, "corrupt --truncate --seed 1")]
    plans = repeating(Scenario.of(steps), workload.inventory, is_replay=True)
    assert plans.requested == {"leave", "truncate"}
