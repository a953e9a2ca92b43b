"""Generating the faults of a chaos run, and checking whether they took effect."""

from __future__ import annotations

import os
import signal
import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import faultline
from faultline.cluster.faults.kinds.crash import REACHED
from faultline.history.circumstances import Circumstances
from faultline.history.operation import OK, Operation
from faultline.history.recorded_run import RecordedRun
from faultline.history.recording import History
from faultline.testing.chaos import scenario, word_count_jobs
from faultline.testing.chaos.judgement import judgement_of, lines
from faultline.testing.chaos.nemesis import Nemesis
from faultline.testing.chaos.rules import Aftermath, ChaosRun, judge_run
from faultline.testing.chaos.word_count_check import CountHistory
from faultline.testing.fixture_environment import cluster_environment
from faultline_common.reporting.exit_codes import UsageError
from provision.inventory.inventory_file import load
from provision.stored_results.guard import LastCopy
from tests.cluster.faults.commands import run
from tests.testing.chaos import drawing


def random_steps(workload, *faults):
    """Return the command of each step in many random scenarios, as a list of words."""
    return [step.words for step in drawing.random_steps(load("inventory.toml"), workload, faults)]


def test_scenarios_include_a_crash_point_only_if_the_workload_reaches_it():
    assert {words[words.index("--at") + 1] for words in random_steps("job", "crash")} == set(
        REACHED
    )
    assert "crash-worker" not in {words[0] for words in random_steps("none")}
    with pytest.raises(UsageError, match=r"--faults crash .* --workload none"):
        random_steps("none", "pause", "crash")


def test_a_partition_may_be_partial_or_only_slow_a_link():
    options = {word for words in random_steps("job", "partition") for word in words}
    assert {"--isolate", "--between", "--one-way", "--loss", "--rate"} <= options


@pytest.mark.parametrize("fault", ["delay", "loss", "reset"])
def test_scenarios_can_degrade_any_link(fault):
    steps = random_steps("job", fault)
    assert all(f"--{fault}" in words for words in steps)
    assert {"h1", "h2", "h3", "h1:h2"} <= {words[2] for words in steps}


@pytest.fixture
def nemesis(cluster):
    history = History()
    history.begin()
    api = faultline.Cluster(cluster.path)
    return Nemesis(api, cluster.inventory, history)


def inject(nemesis, *commands):
    steps = tuple(scenario.Step(0, command) for command in commands)
    nemesis.follow(scenario.Scenario("none", 0, steps), 0, lambda step, *_: step)


def judge(cluster, nemesis):
    """Heal all faults and check the history, as a chaos run does at its end."""
    run(cluster, "heal --all")
    aftermath = Aftermath(nemesis.finish())
    now = nemesis.history.now()
    operations = [*nemesis.history, Operation("work", "none", "", 0, now, OK)]
    faults, gaps = cluster_environment(nemesis.cluster).of(operations, time.time() - now)
    recorded = RecordedRun(operations, Circumstances(faults, gaps=gaps))

    history = CountHistory(operations)
    chaos_run = ChaosRun(scenario.Planned(scenario.Scenario("none", 0, ())), recorded, aftermath)
    verdict, _ = judge_run(chaos_run, lambda recorded: history.judge(recorded.circumstances))
    return judgement_of("chaos", history, verdict, {})


@pytest.mark.cluster
@pytest.mark.xdist_group("faults")
@pytest.mark.usefixtures("workers")
def test_a_crash_point_counts_as_a_fault_only_if_it_fired(cluster, nemesis, folder):
    # The default commit method reaches before-commit, but never reaches between-increments.
    inject(nemesis, "crash-worker --at before-commit --host h1 --for 10m")
    inject(nemesis, "crash-worker --at between-increments --host h2 --for 10m")
    (folder / "a.txt").write_text("word\n")
    run(cluster, f"start-job --input {folder}/a.txt --name crash --workers 1")
    result = judge(cluster, nemesis)
    assert result["faults"] == {"crash-worker": 1}
    (failed,) = result["failed"]
    assert "between-increments" in failed
    assert "never fired" in failed


@pytest.mark.cluster
@pytest.mark.xdist_group("faults")
def test_a_vanished_fault_makes_the_verdict_unknown(cluster, workers, nemesis):
    inject(nemesis, "pause-worker --for 10m")
    os.kill(workers[0].pid, signal.SIGCONT)
    result = judge(cluster, nemesis)
    assert result["verdict"] == "unknown"
    assert "ended early on h1" in result["reason"]


@pytest.mark.cluster
@pytest.mark.xdist_group("faults")
def test_a_failed_step_is_listed_with_its_error(cluster, nemesis):
    run(cluster, "stop --host h2 --worker 1 --for 10m")
    inject(nemesis, "kill-worker --host h2 --worker 1")
    result = judge(cluster, nemesis)
    assert (result["verdict"], result["faults"]) == ("unknown", {})
    assert "worker-1 is not running" in result["failed"][0]
    assert "kill-worker --host h2 --worker 1" in "\n".join(lines(result))


@pytest.mark.parametrize(("mode", "excused"), [("crdt", ["h1"]), ("raft", [])])
def test_killing_redis_excuses_lost_splits_except_with_raft(mode, excused):
    killed = {"killed": [{"host": "h1", "target": "redis"}]}
    cluster = SimpleNamespace(run=lambda *_, **__: killed)
    inventory = SimpleNamespace(hosts=(), redis=SimpleNamespace(replication=mode))
    history = History()
    history.begin()
    nemesis = Nemesis(cluster, inventory, history)
    assert (
        nemesis.take(scenario.Step(0, "kill-redis --host h1")).operation.value["forgets"] == excused
    )


def test_a_step_that_the_guard_refuses_did_not_happen_and_excuses_nothing():
    refusal = faultline.Error("refused", answer=LastCopy("h1 has the only copy.").answer_of_json())
    cluster = SimpleNamespace(run=Mock(side_effect=refusal))
    inventory = SimpleNamespace(hosts=[SimpleNamespace(name="h1")])
    step = scenario.Step(0, "corrupt --process redis --seed 1")
    operation = Nemesis(cluster, inventory, History()).take(step).operation
    assert (operation.result, operation.value["forgets"]) == ("fail", [])


def test_a_refused_job_is_dropped_once_every_host_has_come_back(tmp_path, monkeypatch):
    cluster = Mock()
    cluster.stream.side_effect = faultline.Error("No space left on device.")
    cluster.jobs.side_effect = [faultline.Error("h2 is still starting."), {"jobs": []}]
    monkeypatch.setattr(word_count_jobs, "CoreCluster", lambda _: cluster)
    files = word_count_jobs.Files(tmp_path, inputs="*.txt")
    work = word_count_jobs.Work(Mock(), History(), "run", scenario.Scenario("stream", 0, ()), files)
    work.until(0)
    assert work.jobs == ["run-1"]

    work.drop_refused()
    assert work.jobs == []


@pytest.mark.cluster
@pytest.mark.xdist_group("faults")
def test_a_partition_of_an_unused_port_makes_the_verdict_unknown(cluster, nemesis):
    inject(nemesis, "partition --isolate h1 --port 9 --unmeasured --for 10m")
    assert "--for 10m` did not affect a single packet" in judge(cluster, nemesis)["reason"]
