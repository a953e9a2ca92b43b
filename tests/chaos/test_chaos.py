"""Chaos scenarios, and the checkers' verdicts on small example histories."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import pytest

import faultline
from faultline.api import COMMANDS
from faultline.chaos import aftermath, checkers, scenario
from faultline.chaos.chaos_commands import SCENARIOS, rehearse
from faultline.chaos.checkers import COUNTS, LEFTOVERS, OWN_PROGRAMS, SHRINKS, judge
from faultline.chaos.scenario import Scenario, Step
from faultline.chaos.scenario_runner import ChaosRun
from faultline.faults.answers import targets_hit
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation, read
from faultline.history.recording import History
from faultline.history.shrinking import shrink
from faultline.observe.runs import timeline
from faultline.runs.run_folders import RUN, RunError, RunFolders
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.printer import Printer
from faultline_common.reporting.result import Listener
from provision.inventory.inventory_file import load
from tests.netns import write_inventory


def snapshot(
    at: float, host: str, dots: str, kind: str = "read", job: str = "j", **words: int
) -> Operation:
    """Return an operation that reads a replica. ``dots`` is a hex bitmap of h1's counted splits."""
    return Operation(host, kind, job, at, at, OK, {"dots": {"h1": dots}, "words": words})


def run(*operations: Operation, verdict: str = "valid") -> list[Operation]:
    """Return the history of a finished and verified job, with these operations in the middle."""
    start = Operation("work", "start", "j", 0, 0, OK)
    end = Operation("work", "end", "j", 9, 9, OK)
    settled = Operation("work", "settled", "h1", 9, 9, OK, [])
    verified = Operation("work", "verify", "j", 9, 9, OK, {"verdict": verdict})
    return [start, *operations, end, verified, settled]


def violations(history: Sequence[Operation]) -> list[str]:
    return [text for findings in judge(history)["findings"].values() for text in findings]


FINAL = snapshot(8, "h1", "c0", "final", the=5)
READS = [snapshot(1, "h1", "80", the=2), snapshot(1.5, "h1", "c0", the=5)]
KILLED = Operation("nemesis", "kill-redis", "kill-redis", 2, 3, OK, {"forgets": ["h1"], "until": 3})


def test_a_correct_history_is_valid() -> None:
    judged = judge(run(*READS, FINAL))
    checked = {name: [] for name in COUNTS | LEFTOVERS}
    assert (judged["verdict"], judged["findings"]) == ("valid", checked)
    assert list(judged["seen"].values()) == [2, 1, 2, 1, 1, 1]


def test_fab_check_lists_the_logs_around_a_lost_split(tmp_path: Path) -> None:
    history = run(*READS, KILLED, snapshot(8, "h1", "80", "final", the=5))
    files = {
        "history.jsonl": "".join(f"{one.line()}\n" for one in history),
        "verdict.json": json.dumps(judge(history)),
        "h1-redis.log": "1800000002.5 DB loaded from disk\n",
    }
    facts = {"name": "chaos", "kind": "chaos", "start": 1.8e9, "versions": {"faultline": "1"}}
    path = RunFolders(tmp_path).add(facts, files, keep=0)
    expected = (
        r">>> +1\.500 s .*h1/1 is counted.*\n! +2\.000 s .*kill-redis\n"
        r" +2\.500 s +h1-redis +DB loaded from disk\n>>> +8\.000 s .*h1/1 is missing"
    )
    assert re.search(expected, COMMANDS["check"].reply(None, {"run": str(path)}).reason)


def test_losing_splits_is_not_a_violation_if_redis_was_killed() -> None:
    assert judge(run(*READS, KILLED, snapshot(4, "h1", "80"), FINAL))["verdict"] == "valid"


@pytest.mark.parametrize(("final", "lost"), [("c0", [8]), ("c080ff", []), ("", [0, 1, 8])])
def test_reads_can_have_bitmaps_of_different_lengths(final: str, lost: list[int]) -> None:
    history = run(snapshot(1, "h1", "c080"), snapshot(8, "h1", final, "final"))
    assert re.findall(r"h1/(\d+)", " ".join(violations(history))) == list(map(str, lost))


def test_a_refused_job_needs_no_results_unless_a_client_saw_some() -> None:
    refused = [
        Operation("work", "start", "other", 2, 3, UNKNOWN, "no leader"),
        Operation("work", "refused", "other", 7, 7, OK, "no leader"),
    ]
    assert judge(run(*READS, *refused, FINAL))["verdict"] == "valid"
    seen = snapshot(4, "h1", "80", job="other")
    assert judge(run(*READS, *refused, seen, FINAL))["verdict"] == "unknown"


def test_counts_may_shrink_after_a_retraction() -> None:
    retracted = Operation("work", "revise", "j", 2, 3, OK, SHRINKS)
    assert not violations(run(snapshot(1, "h1", "80", the=6), retracted, FINAL))


def test_a_run_without_a_workload_checks_readiness_instead_of_counts() -> None:
    waited = Operation("work", "none", "", 0, 8, OK)
    settled = Operation("work", "settled", "h1", 9, 9, OK, [])
    ready = replace(settled, kind="ready")
    judged = judge([waited, ready, settled])
    assert judged["verdict"] == "valid"
    assert judged["findings"].keys() == OWN_PROGRAMS.keys() | LEFTOVERS.keys()
    not_ready = replace(ready, value=["h1: node is not ready: it does not run"])
    assert violations([waited, not_ready, settled]) == not_ready.value
    assert judge([waited, ready])["verdict"] == "unknown"


def test_the_verdict_warns_if_no_history_was_checked_for_user_programs() -> None:
    assert judge(run(*READS, FINAL))["caveat"] == ""
    judged = judge(run(*READS, FINAL, Operation("work", "ready", "h1", 9, 9, OK, [])))
    assert judged["verdict"] == "valid"
    assert "no history was checked for your programs" in judged["reason"]


@pytest.mark.parametrize(
    ("history", "unseen"),
    [
        ([], "there was nothing to compare"),
        (run(FINAL), "there was nothing to compare"),
        (
            run(*READS, Operation("h2", "read", "j", 1, 1, FAIL, "away"), FINAL),
            "h2 never responded",
        ),
        (
            run(*READS, FINAL, Operation("h2", "final", "j", 8, 8, FAIL, "away")),
            "failed on h2: away",
        ),
        (run(*READS, FINAL, verdict="unknown"), "j: not verified"),
        (run(*READS, FINAL, Operation("work", "end", "j", 8, 8, UNKNOWN, "refused")), "j: refused"),
        (run(*READS, FINAL, Operation("work", "settled", "h2", 9, 9, UNKNOWN, "away")), "h2: away"),
    ],
)
def test_a_gap_in_the_history_makes_the_verdict_unknown(history: list[Operation], unseen: str):
    judged = judge(history)
    assert judged["verdict"] == "unknown"
    assert unseen in str(judged["unseen"])


def test_the_verdict_is_unknown_if_every_fault_failed() -> None:
    value = {"forgets": [], "error": "redis does not run"}
    failed = Operation("nemesis", "kill-redis", "kill-redis", 1, 1, FAIL, value)
    assert judge(run(failed, *READS, FINAL))["verdict"] == "unknown"
    assert judge(run(failed, *READS, KILLED, FINAL))["verdict"] == "valid"


def test_the_evidence_includes_the_number_of_reads_during_each_fault() -> None:
    """Redis is stopped from 2 s to 5 s, and the read at 4 s gets no response."""
    stopped = replace(KILLED, of="stop-redis", value={"forgets": ["h1"], "until": 5})
    away = Operation("h1", "read", "j", 4, 4, FAIL, "away")
    evidence = judge(run(*READS, stopped, away, FINAL))["evidence"]
    assert evidence["clients"] == {"h1": {"answered": 3, "refused": 0, "unanswered": 1}}
    assert [(one["text"], one["answered"], one["unanswered"]) for one in evidence["faults"]] == [
        ("stop-redis", 0, 1)
    ]


def test_a_fault_after_the_last_read_makes_the_verdict_unknown() -> None:
    late = judge(run(*READS, FINAL, replace(KILLED, began=8.5, ended=8.6)))
    assert late["verdict"] == "unknown"
    assert late["reason"].startswith("the first fault started after the last operation")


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
    aftermath.look(cluster, history, changed_before)
    assert judge(run(*READS, FINAL, *read(history.lines(), "history")))["verdict"] == verdict


@pytest.mark.parametrize("check", [aftermath.look, aftermath.await_programs, aftermath.find_exits])
def test_the_verdict_is_unknown_if_the_hosts_cannot_be_inspected_after_the_run(check) -> None:
    unreachable = Mock(side_effect=faultline.Error("No route to h1."))
    cluster = Mock(status=unreachable, wait_ready=unreachable, faults=unreachable)
    history = History()
    check(cluster, history, ["h1"])
    judgement = judge(run(*READS, FINAL, *read(history.lines(), "history")))
    assert judgement["verdict"] == "unknown"
    assert "No route to h1" in judgement["reason"]


def test_cleanup_deletes_only_the_jobs_of_its_own_run() -> None:
    """The map phase of a map-reduce job is a separate job, whose name ends in `-map`."""
    jobs = [{"name": name} for name in ("chaos-1-1", "chaos-1-1-map", "chaos-12-1", "books")]
    aftermath.delete_jobs(cluster := Mock(jobs=lambda: {"jobs": jobs}), "chaos-1", Listener())
    deleted = [call.kwargs["job"] for call in cluster.cancel_job.call_args_list]
    assert deleted == ["chaos-1-1", "chaos-1-1-map"]


def test_a_chaos_run_refuses_to_start_if_one_of_its_job_names_is_taken() -> None:
    cluster = Mock(
        status=lambda: {"hosts": {}, "replicas": {}}, jobs=lambda: {"jobs": [{"name": "chaos-1-1"}]}
    )
    inventory = load(Path("inventory.toml"))
    with patch("faultline.chaos.scenario_runner.CoreCluster", return_value=cluster):
        run = ChaosRun(inventory, "chaos-1", Listener(), print)
    with pytest.raises(CommandError, match="chaos-1-1 already exists"):
        run.play(Mock(workload="job"), Mock())
    cluster.cancel_job.assert_not_called()


def test_fab_timeline_gives_a_hint_when_it_rejects_a_chaos_run(tmp_path: Path) -> None:
    """If the chaos run recorded any jobs, the hint suggests passing one of them to --run."""
    inventory = tmp_path / "inventory.toml"
    inventory.write_text(
        f'{Path("inventory.toml").read_text()}\n[runs]\nfolder = "{tmp_path}/runs"'
    )
    runs = RunFolders(tmp_path / "runs")

    def refusal() -> str:
        with pytest.raises(RunError) as refused:
            timeline(lambda: load(inventory), "chaos-1-at", None, Listener(), show=False)
        return str(refused.value)

    def add_run(name: str, kind: str) -> None:
        facts = {"name": name, "kind": kind, "start": 1, "versions": {"faultline": "0.1"}}
        runs.write(f"{name}-at", {RUN: json.dumps(facts)})

    add_run("chaos-1", "chaos")
    add_run("chaos-12-1", "job")  # this job belongs to another chaos run
    assert re.search("chaos-1-at.* timeline.*fab runs", refusal())
    assert "chaos-12-1" not in refusal()

    add_run("chaos-1-1", "job")
    assert "chaos-12-1" not in refusal()
    assert re.search("chaos-1-at.*--run.*chaos-1-1-at", refusal())


def test_each_fault_gets_its_own_line_if_the_output_is_not_a_terminal(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with Printer().activity(0) as show:
        show("1 s: kill-redis")
        show("1 s: kill-worker")
    assert capsys.readouterr().err == "1 s: kill-redis\n1 s: kill-worker\n"


@pytest.mark.parametrize(
    ("history", "found"),
    [
        (
            run(snapshot(1, "h2", "e0"), FINAL),
            "split h1/2 was counted at 1.0 s on h2, but is missing",
        ),
        (run(snapshot(1, "h2", "c0"), KILLED, snapshot(4, "h2", "80"), FINAL), "no fault affected"),
        (run(KILLED, snapshot(4, "h1", "c0"), snapshot(5, "h1", "80"), FINAL), "no fault affected"),
        (run(snapshot(1, "h1", "80", the=6), FINAL), "6 for 'the' at 1.0 s, but the final"),
        (run(snapshot(1, "h1", "80", gone=1), FINAL), "1 for 'gone'"),
        (run(FINAL, verdict="invalid"), "not match a serial recount"),
        (run(FINAL, Operation("work", "end", "j", 5, 8, FAIL, "it hangs")), "j: it hangs"),
        (run(FINAL, Operation("work", "settled", "", 8, 8, OK, ["h1: a rule"])), "h1: a rule"),
    ],
)
def test_each_violation_is_reported_once(history: list[Operation], found: str) -> None:
    assert judge(history)["verdict"] == "invalid"
    assert len(texts := violations(history)) == 1
    assert found in texts[0]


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


def test_the_same_seed_generates_the_same_scenario() -> None:
    inventory = load("inventory.toml")

    def draw(seed: int) -> Scenario:
        given = {"seconds": 60.0, "interval": 2.0, "intensity": 2, "seed": seed}
        return scenario.draw(inventory, "job", list(scenario.faults_of(inventory)), **given)  # type: ignore[arg-type]

    assert draw(1) == draw(1) != draw(2)
    assert scenario.load(draw(1).dump(), "x") == draw(1)
    # A seed must produce the same steps as in earlier releases, because users save their seeds.
    first = ["pause-worker --host h2 --worker 0 --for 9", "partition --rate 1mbit --for 5"]
    assert [step.run for step in draw(1).steps[:2]] == first


def test_repeated_runs_generate_scenarios_from_consecutive_seeds() -> None:
    options = {"runs": 2, "seed": 7, "duration": 30, "workload": "stream", "faults": "partition"}
    with patch("faultline.chaos.chaos_commands.trials") as trials:
        play = trials.return_value.__enter__.return_value.play
        play.return_value = checkers.judged("run", "") | {"verdict": "valid"}
        reply = COMMANDS["chaos"].reply("inventory.toml", options)
    assert (reply.code, [one["seed"] for one in reply.answer["runs"]]) == (0, [7, 8])
    settings = {"seconds": 30, "interval": 5, "intensity": 1}
    assert [call.args[0] for call in play.call_args_list] == [
        scenario.draw(load("inventory.toml"), "stream", ["partition"], seed=seed, **settings)
        for seed in (7, 8)
    ]


def test_scenarios_target_only_the_hosts_that_run_the_user_program(tmp_path: Path) -> None:
    program = {"name": "node", "command": "./node", "hosts": ["h1", "h3"]}
    cluster = {"name": "own", "connection": "netns", "counting": False}
    document = {"cluster": cluster, "programs": [program]}
    inventory = write_inventory(tmp_path / "inventory.toml", document).inventory
    kinds = list(scenario.faults_of(inventory))
    steps = scenario.draw(
        inventory, "none", kinds, seconds=300, interval=1, intensity=1, seed=1
    ).steps
    assert {step.words[0] for step in steps} == {"kill", "pause", "slow", "stop", "partition"}
    own = [step.run for step in steps if step.words[0] != "partition"]
    assert {re.findall(r"--process node --host (h\d)", run)[0] for run in own} == {"h1", "h3"}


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
        ("kill-worker --worker 7", "between 0 and 1"),
        ("resume-worker --host h9", 'no host "h9"'),
        ("heal --host h1", "No such option: --host"),
    ],
)
def test_a_dry_run_reports_which_step_has_an_invalid_command(command: str, message: str) -> None:
    steps = (Step(2, "kill-worker --all"), Step(1, command))
    with pytest.raises(UsageError, match=re.escape(message)) as refused:
        rehearse("inventory.toml", Scenario("job", 2, steps), "x.toml")
    assert str(refused.value).startswith(f"x.toml, step 2: Cannot run {command!r}.")


def test_shrinking_finds_the_smallest_failing_subset() -> None:
    tried: list[Any] = []

    def fails(items: Sequence[int]) -> bool:
        tried.append(items)
        return {3, 11} <= set(items)

    assert shrink(range(16), fails) == [3, 11]
    assert len(tried) < 50
    assert shrink([1], lambda _: True) == []  # even the empty list fails, so no item is needed
