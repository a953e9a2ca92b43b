"""Chaos scenarios, and the steps of a chaos run."""

from __future__ import annotations

import re
from pathlib import Path
from unittest.mock import Mock

import pytest

import faultline
from faultline.cluster.faults.fault_results import targets_hit
from faultline.history.operation import FAIL, read
from faultline.history.recording import History
from faultline.testing.chaos import aftermath, scenario
from faultline.testing.chaos.scenario import Scenario, Step
from faultline.testing.chaos.word_count_jobs import delete_jobs
from faultline.testing.chaos.word_count_runs import WordCount, record_leftovers
from faultline.testing.chaos.written_scenarios import SCENARIOS, rehearse
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.printer import Printer
from faultline_common.reporting.result import Listener
from provision.inventory.inventory_file import load
from tests.support.netns import write_inventory
from tests.testing.chaos.drawing import random_steps
from tests.testing.chaos.example_histories import FINAL, READS, judge, run


def test_a_target_counts_as_hit_only_if_the_fault_was_injected() -> None:
    h1, h2 = ({"host": host, "target": "worker-0"} for host in ("h1", "h2"))
    errors = [{"target": "h1 worker-0", "error": "no effect"}]
    assert targets_hit({"killed": [], "errors": errors}) == []
    assert targets_hit({"faults": [h1, h2], "errors": errors}) == [h2]
    assert targets_hit({"faults": [h1], "dry_run": True}) == []


@pytest.mark.parametrize(
    ("changes", "changed_before", "verdict"),
    [(0, [], "valid"), (1, [], "invalid"), (1, ["h1"], "unknown")],
)
def test_a_changed_host_is_only_a_violation_if_it_was_intact_before_the_run(
    changes: int, changed_before: list[str], verdict: str
) -> None:
    cluster = Mock()
    cluster.status.return_value = {"hosts": {}, "faults": []}
    cluster.provision.return_value = {"hosts": {"h1": {"changed": changes}}}
    history = History()
    record_leftovers(history, cluster, changed_before)
    assert judge(run(*READS, FINAL, *read(history.lines(), "history")))["verdict"] == verdict


def test_hosts_that_cannot_be_inspected_after_the_run_are_not_taken_for_healthy() -> None:
    unreachable = Mock(side_effect=faultline.Error("No route to h1."))
    cluster = Mock(status=unreachable, wait_ready=unreachable, faults=unreachable)
    assert aftermath.await_programs(cluster, ["h1"], since=0).errors == {"h1": "No route to h1."}
    assert aftermath.find_exits(cluster, ["h1"], since=0).errors == {"h1": "No route to h1."}

    history = History()
    record_leftovers(history, cluster, [])
    judgement = judge(run(*READS, FINAL, *read(history.lines(), "history")))
    assert judgement["verdict"] == "unknown"
    assert "No route to h1" in judgement["reason"]


def test_cleanup_deletes_only_the_jobs_of_its_own_run() -> None:
    """The map phase of a map-reduce job is a separate job, whose name ends in `-map`."""
    jobs = [{"name": name} for name in ("chaos-1-1", "chaos-1-1-map", "chaos-12-1", "books")]
    cluster = Mock(jobs=lambda: {"jobs": jobs})
    delete_jobs(cluster, "chaos-1", Listener())
    deleted = [call.kwargs["job"] for call in cluster.cancel_job.call_args_list]
    assert deleted == ["chaos-1-1", "chaos-1-1-map"]


def test_a_chaos_run_refuses_to_start_if_one_of_its_job_names_is_taken(monkeypatch) -> None:
    cluster = Mock(
        status=lambda: {"hosts": {}, "replicas": {}}, jobs=lambda: {"jobs": [{"name": "chaos-1-1"}]}
    )
    monkeypatch.setattr("secrets.token_hex", lambda _: "1")
    workload = WordCount(cluster, load("inventory.toml"), Listener(), Mock(), Mock())
    with pytest.raises(CommandError, match="chaos-1-1 already exists"):
        workload.play(Scenario("job", 1, ()), print)
    cluster.cancel_job.assert_not_called()


def test_each_fault_gets_its_own_line_if_the_output_is_not_a_terminal(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with Printer().activity(0) as show:
        show("1 s: kill-redis")
        show("1 s: kill-worker")
    assert capsys.readouterr().err == "1 s: kill-redis\n1 s: kill-worker\n"


def test_a_recorded_history_can_be_parsed() -> None:
    history = History()
    with pytest.raises(ZeroDivisionError), history.operation("h1", "read", "j"):
        _ = 1 / 0
    with history.operation("h2", "read", "j") as found:
        found.result, found.value = FAIL, "away"
    first, second = read(history.lines())
    assert (first.process, first.result) == ("h1", FAIL)  # an exception marks a read as failed
    assert (second.value, second.result) == ("away", FAIL)
    assert first.ended <= second.ended


def test_scenarios_target_only_the_hosts_that_run_the_user_program(tmp_path: Path) -> None:
    program = {"name": "node", "command": "./node", "hosts": ["h1", "h3"]}
    cluster = {"name": "own", "connection": "netns", "counting": False}
    document = {"cluster": cluster, "programs": [program]}
    inventory = write_inventory(tmp_path / "inventory.toml", document).inventory
    steps = random_steps(inventory, "none")
    assert {step.words[0] for step in steps} == {"kill", "pause", "slow", "stop", "partition"}
    own = [step.run for step in steps if step.words[0] != "partition"]
    assert all("--process node --host " in run for run in own)
    assert set(re.findall(r"h\d", " ".join(own))) == {"h1", "h3"}


@pytest.mark.parametrize("path", sorted(SCENARIOS.glob("*.toml")), ids=lambda path: path.stem)
def test_built_in_scenarios_are_valid(path: Path) -> None:
    assert scenario.load(path.read_text(), path.name).steps


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("steps = [{at = 1, run = 'partitoin'}]", 'Did you mean "partition"?'),
        ("steps = [{at = 'x', run = 'heal'}]", "step 1: 'at' .* seconds, got 'x'"),
        ("steps = [{at = 1}]", "step 1: .*at = SECONDS and run"),
        ("steps = [{at = 1, run = 'wipe-redis'}]", "step 1: .*'wipe-redis'.* Add --yes"),
        ("steps = [{at = 1, run = 'heal \"'}]", "step 1: .*quote is missing"),
        ("[steps]\nat = 1\nrun = 'heal'", r"with \[\[steps\]\]"),
        ("steps = [{at = inf, run = 'heal'}]", "step 1: 'at' .* seconds, got inf"),
        ("", "x.toml is empty"),
        ("seconds = 1\nsteps = [{at = 2, run = 'heal'}]", "at least 2 .*last step"),
        ("workload = 'x'", "'x'.* job, stream, map-reduce"),
        ("step = 1", "x.toml: Unknown key 'step'"),
        ("=", "x.toml .*TOML"),
    ],
)
def test_an_invalid_scenario_file_is_rejected(text: str, message: str) -> None:
    with pytest.raises(UsageError, match=message.replace("?", r"\?")):
        scenario.load(text, "x.toml")


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("kill-redis --host h9", 'no host "h9"'),
        ("kill-redis --hots h1", "Did you mean --host?"),
        ("corrupt --process redis --for 5", "No such option: --for. Run"),
        ("kill-worker --worker 7", "between 0 and 1"),
        ("resume-worker --host h9", 'no host "h9"'),
        ("heal --host h1", "No such option: --host"),
    ],
)
def test_a_dry_run_reports_which_step_has_an_invalid_command(command: str, message: str) -> None:
    steps = (Step(2, "kill-worker --all"), Step(1, command))
    with pytest.raises(UsageError, match=re.escape(message)) as refused:
        rehearse("inventory.toml", steps, "x.toml")
    assert str(refused.value).startswith(f"x.toml, step 2: Cannot run {command!r}.")
