"""Scenarios, and what checkers say of histories written by hand."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import pytest

from faultline.chaos import leftovers, scenario
from faultline.chaos.checkers import COUNTS, LEFTOVERS, OWN_PROGRAMS, SHRINKS, judge
from faultline.chaos.commands import SCENARIOS
from faultline.chaos.rehearsal import rehearse
from faultline.chaos.run import ChaosRun
from faultline.chaos.scenario import Scenario, Step
from faultline.faults.answers import targets_hit
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation, read
from faultline.history.recording import History
from faultline.history.shrinking import shrink
from faultline.observe.runs import timeline
from faultline.runs.folder import RunError, RunFolders
from faultline.runs.run import RUN
from provision.inventory.model import load
from provision.reporting.exit_codes import CommandError, UsageError
from provision.reporting.printer import Printer
from provision.reporting.result import Listener
from tests.netns import write_inventory


def seen(
    at: float, host: str, dots: str, kind: str = "read", job: str = "j", **words: int
) -> Operation:
    """A replica as a client has read it. ``dots``: of h1, a bitmap."""
    return Operation(host, kind, job, at, at, OK, {"dots": {"h1": dots}, "words": words})


def run(*operations: Operation, verdict: str = "valid") -> list[Operation]:
    """A job that ends, with these in its course."""
    start = Operation("work", "start", "j", 0, 0, OK)
    end = Operation("work", "end", "j", 9, 9, OK)
    settled = Operation("work", "settled", "h1", 9, 9, OK, [])
    verified = Operation("work", "verify", "j", 9, 9, OK, {"verdict": verdict})
    return [start, *operations, end, verified, settled]


def wrong(history: Sequence[Operation]) -> list[str]:
    return [text for findings in judge(history)["findings"].values() for text in findings]


FINAL = seen(8, "h1", "c0", "final", the=5)
READS = [seen(1, "h1", "80", the=2), seen(1.5, "h1", "c0", the=5)]
KILLED = Operation("nemesis", "kill-redis", "kill-redis", 2, 3, OK, {"forgets": ["h1"], "until": 3})


def test_what_is_right() -> None:
    judged = judge(run(*READS, FINAL))
    checked = {name: [] for name in COUNTS | LEFTOVERS}
    assert (judged["verdict"], judged["findings"]) == ("valid", checked)
    assert list(judged["seen"].values()) == [2, 1, 2, 1, 1, 1]
    # A Redis that was killed may have less than before; not another one
    assert judge(run(*READS, KILLED, seen(4, "h1", "80"), FINAL))["verdict"] == "valid"
    # A job that loses text may have had more
    retracted = Operation("work", "revise", "j", 2, 3, OK, SHRINKS)
    assert not wrong(run(seen(1, "h1", "80", the=6), retracted, FINAL))


def test_own_programs_are_ready_in_the_end() -> None:
    """Given a run while which only the user's clients worked. Expect no word of counts."""
    waited = Operation("work", "none", "", 0, 8, OK)
    settled = Operation("work", "settled", "h1", 9, 9, OK, [])
    ready = replace(settled, kind="ready")
    judged = judge([waited, ready, settled])
    assert judged["verdict"] == "valid"
    assert judged["findings"].keys() == OWN_PROGRAMS.keys() | LEFTOVERS.keys()
    wrong_one = replace(ready, value=["h1: node is not ready: it does not run"])
    assert wrong([waited, wrong_one, settled]) == wrong_one.value
    assert judge([waited, ready])["verdict"] == "unknown"


def test_a_word_count_does_not_vouch_for_user_programs() -> None:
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
def test_a_run_that_was_not_seen_is_not_valid(history: list[Operation], unseen: str) -> None:
    """Given a history with a gap. Expect the verdict unknown, and the gap to be named."""
    judged = judge(history)
    assert judged["verdict"] == "unknown"
    assert unseen in str(judged["unseen"])


def test_a_run_whose_faults_all_failed_proves_nothing() -> None:
    value = {"forgets": [], "error": "redis does not run"}
    failed = Operation("nemesis", "kill-redis", "kill-redis", 1, 1, FAIL, value)
    assert judge(run(failed, *READS, FINAL))["verdict"] == "unknown"
    assert judge(run(failed, *READS, KILLED, FINAL))["verdict"] == "valid"


def test_a_run_has_the_evidence_of_a_history() -> None:
    """Given a Redis that is stopped from 2 s to 5 s. Expect the reads of that time to be counted,
    and no verdict on a fault that began after the last read."""
    stopped = replace(KILLED, of="stop-redis", value={"forgets": ["h1"], "until": 5})
    away = Operation("h1", "read", "j", 4, 4, FAIL, "away")
    evidence = judge(run(*READS, stopped, away, FINAL))["evidence"]
    assert evidence["clients"] == {"h1": {"answered": 3, "refused": 0, "unanswered": 1}}
    assert [(one["text"], one["answered"], one["unanswered"]) for one in evidence["faults"]] == [
        ("stop-redis", 0, 1)
    ]
    late = judge(run(*READS, FINAL, replace(KILLED, began=8.5, ended=8.6)))
    assert late["verdict"] == "unknown"
    assert late["reason"].startswith("the first fault started after the last operation")


def test_a_fault_took_effect_where_its_command_did_not_fail() -> None:
    h1, h2 = ({"host": host, "target": "worker-0"} for host in ("h1", "h2"))
    errors = [{"target": "h1 worker-0", "error": "no effect"}]
    assert targets_hit({"killed": [], "errors": errors}) == []
    assert targets_hit({"faults": [h1, h2], "errors": errors}) == [h2]
    assert targets_hit({"faults": [h1], "dry_run": True}) == []


def test_all_jobs_of_a_run_are_deleted() -> None:
    """Expect that of a map-reduce job's map tasks to be deleted too, and no other's."""
    jobs = [{"name": name} for name in ("chaos-1-1", "chaos-1-1-map", "chaos-12-1", "books")]
    leftovers.delete_jobs(cluster := Mock(jobs=lambda: {"jobs": jobs}), "chaos-1", Listener())
    deleted = [call.kwargs["job"] for call in cluster.cancel_job.call_args_list]
    assert deleted == ["chaos-1-1", "chaos-1-1-map"]


def test_a_run_does_not_start_if_it_would_delete_existing_jobs() -> None:
    cluster = Mock(
        status=lambda: {"hosts": {}, "replicas": {}}, jobs=lambda: {"jobs": [{"name": "chaos-1-1"}]}
    )
    inventory = load(Path("inventory.toml"))
    with patch("faultline.chaos.run.CoreCluster", return_value=cluster):
        run = ChaosRun(inventory, "chaos-1", Listener(), print)
    with pytest.raises(CommandError, match="chaos-1-1 already exists"):
        run.play(Mock(workload="job"), Mock())
    cluster.cancel_job.assert_not_called()


def test_a_timeline_of_a_chaos_run_is_refused(tmp_path: Path) -> None:
    """Expect the runs of its jobs to be named while they are there, and no other's."""
    inventory = tmp_path / "inventory.toml"
    inventory.write_text(
        f'{Path("inventory.toml").read_text()}\n[runs]\nfolder = "{tmp_path}/runs"'
    )
    runs = RunFolders(tmp_path / "runs")

    def refusal() -> str:
        with pytest.raises(RunError) as refused:
            timeline(lambda: load(inventory), "chaos-1-at", None, Listener(), show=False)
        return str(refused.value)

    for name, kind in (("chaos-1", "chaos"), ("chaos-12-1", "job"), ("chaos-1-1", "job")):
        facts = {"name": name, "kind": kind, "start": 1, "versions": {"faultline": "0.1"}}
        text = refusal() if name == "chaos-1-1" else ""
        runs.write(f"{name}-at", {RUN: json.dumps(facts)})
    assert re.search("chaos-1-at.* timeline.*fab runs", text)
    assert "chaos-12-1" not in text + refusal()
    assert re.search("chaos-1-at.*--run.*chaos-1-1-at", refusal())


def test_every_fault_is_printed_where_there_is_no_terminal(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with Printer().activity(0) as show:
        show("1 s: kill-redis")
        show("1 s: kill-worker")
    assert capsys.readouterr().err == "1 s: kill-redis\n1 s: kill-worker\n"


@pytest.mark.parametrize(
    ("history", "found"),
    [
        (run(seen(1, "h2", "e0"), FINAL), "split h1/2 was counted at 1.0 s on h2, but is missing"),
        (run(seen(1, "h2", "c0"), KILLED, seen(4, "h2", "80"), FINAL), "no fault affected"),
        (run(KILLED, seen(4, "h1", "c0"), seen(5, "h1", "80"), FINAL), "no fault affected"),
        (run(seen(1, "h1", "80", the=6), FINAL), "6 for 'the' at 1.0 s, but the final"),
        (run(seen(1, "h1", "80", gone=1), FINAL), "1 for 'gone'"),
        (run(FINAL, verdict="invalid"), "not match a serial recount"),
        (run(FINAL, Operation("work", "end", "j", 5, 8, FAIL, "it hangs")), "j: it hangs"),
        (run(FINAL, Operation("work", "settled", "", 8, 8, OK, ["h1: a rule"])), "h1: a rule"),
    ],
)
def test_what_is_wrong(history: list[Operation], found: str) -> None:
    assert judge(history)["verdict"] == "invalid"
    assert len(texts := wrong(history)) == 1
    assert found in texts[0]


def test_a_history_is_read_again() -> None:
    history = History()
    with pytest.raises(ZeroDivisionError), history.operation("h1", "read", "j"):
        _ = 1 / 0
    with history.operation("h2", "read", "j") as found:
        found.result, found.value = FAIL, "away"
    first, second = read(history.lines())
    assert (first.process, first.result) == ("h1", FAIL)  # reading changes nothing
    assert (second.value, second.result) == ("away", FAIL)
    assert first.ended <= second.ended


def test_a_scenario_is_drawn_by_a_seed_and_written_down() -> None:
    inventory = load("inventory.toml")

    def draw(seed: int) -> Scenario:
        given = {"seconds": 60.0, "interval": 2.0, "intensity": 2, "seed": seed}
        return scenario.draw(inventory, "job", list(scenario.faults_of(inventory)), **given)  # type: ignore[arg-type]

    assert draw(1) == draw(1) != draw(2)
    assert scenario.load(draw(1).dump(), "x") == draw(1)
    # A released seed goes on drawing the same
    first = ["pause-worker --host h2 --worker 0 --for 9", "partition --rate 1mbit --for 5"]
    assert [step.run for step in draw(1).steps[:2]] == first


def test_faults_of_own_programs(tmp_path: Path) -> None:
    """Given a program on two of three hosts. Expect faults there, and none of workers."""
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
def test_what_came_along_can_be_played(path: Path) -> None:
    assert scenario.load(path.read_text(), path.name).steps


@pytest.mark.parametrize(
    ("text", "said"),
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
def test_a_scenario_that_is_refused(text: str, said: str) -> None:
    with pytest.raises(UsageError, match=said.replace("?", r"\?")):
        scenario.load(text, "x.toml")


@pytest.mark.parametrize(
    ("command", "said"),
    [
        ("kill-redis --host h9", 'no host "h9"'),
        ("kill-redis --hots h1", "Did you mean --host?"),
        ("kill-worker --worker 7", "between 0 and 1"),
        ("resume-worker --host h9", 'no host "h9"'),
        ("heal --host h1", "No such option: --host"),
    ],
)
def test_a_step_that_the_cluster_refuses(command: str, said: str) -> None:
    """Expect it to be found in the right step, before a run begins."""
    steps = (Step(2, "kill-worker --all"), Step(1, command))
    with pytest.raises(UsageError, match=re.escape(said)) as refused:
        rehearse("inventory.toml", Scenario("job", 2, steps), "x.toml")
    assert str(refused.value).startswith(f"x.toml, step 2: Cannot run {command!r}.")


def test_the_smallest_part_that_fails() -> None:
    tried: list[Any] = []

    def fails(items: Sequence[int]) -> bool:
        tried.append(items)
        return {3, 11} <= set(items)

    assert shrink(range(16), fails) == [3, 11]
    assert len(tried) < 50
    assert shrink([1], lambda _: True) == []  # whatever is broken
