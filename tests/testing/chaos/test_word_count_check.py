"""The verdicts of `fab chaos` and `fab check` on small example histories."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from faultline.all_commands import COMMANDS
from faultline.cluster.runs.run_folders import RunFolders
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation
from faultline.testing.chaos.judgement import EXITS, LABELS, READY, lines
from faultline.testing.chaos.word_count_check import CHECKS, LEFTOVERS, SHRINKS
from tests.support.records import fault_record, run_facts
from tests.testing.chaos.example_histories import FINAL, KILLED, READS, judge, run, snapshot

IDLE = [Operation("work", "none", "", 0, 8, OK), Operation("work", "settled", "h1", 9, 9, OK, [])]


def violations(history: Sequence[Operation]) -> list[str]:
    return [text for findings in judge(history)["findings"].values() for text in findings]


def test_a_correct_history_is_valid() -> None:
    judged = judge(run(*READS, FINAL))
    checked = {key: [] for key in CHECKS}
    assert (judged["verdict"], judged["findings"]) == ("valid", checked)
    assert list(judged["seen"].values()) == [2, 1, 2, 1, 1, 1]


def test_fab_check_lists_the_logs_around_a_lost_split(tmp_path: Path) -> None:
    history = run(*READS, KILLED, snapshot(8, "h1", "80", "final", the=5))
    given = {"faults": [fault_record(2, 2, "kill-redis", text="kill-redis")]}
    files = {
        "history.jsonl": "".join(f"{operation.line()}\n" for operation in history),
        "verdict.json": json.dumps(judge(history, **given)),
        "h1-redis.log": "1800000002.5 DB loaded from disk\n",
    }
    facts = run_facts(name="chaos", kind="chaos", start=1.8e9, given=given, notes=[], programs={})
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


def test_a_split_that_a_fault_lost_need_not_be_counted_again_once_it_is_retracted() -> None:
    final = replace(FINAL, value={**FINAL.value, "retracted": {"h1": "20"}})
    assert not violations(run(snapshot(1, "h1", "e0"), KILLED, final))
    (lost,) = violations(run(snapshot(1, "h1", "f0"), KILLED, final))
    assert "split h1/3" in lost


def test_counts_may_shrink_after_a_retraction() -> None:
    retracted = Operation("work", "revise", "j", 2, 3, OK, SHRINKS)
    assert not violations(run(snapshot(1, "h1", "80", the=6), retracted, FINAL))


def test_a_run_without_a_workload_checks_the_programs_instead_of_counts() -> None:
    judged = judge(IDLE, programs={"h1": ""})
    assert judged["verdict"] == "valid"
    assert list(judged["findings"]) == [READY, EXITS, LEFTOVERS]
    assert judge(IDLE[:1], programs={"h1": ""})["verdict"] == "unknown"


def test_what_the_rules_found_about_programs_is_listed_under_their_checks() -> None:
    failures = [("no-recovery", "node did not recover"), ("node exited", "node exited")]
    judged = judge(IDLE, programs={"h1": "", "h2": "away"}, failures=failures)
    assert judged["verdict"] == "invalid"
    assert judged["findings"][READY] == ["node did not recover"]
    assert judged["findings"][EXITS] == ["node exited"]
    assert (judged["seen"][READY], judged["unseen"][READY]) == (1, ["h2: away"])


def test_the_verdict_warns_if_no_history_was_checked_for_user_programs() -> None:
    assert judge(run(*READS, FINAL))["caveat"] == ""
    judged = judge(run(*READS, FINAL), programs={"h1": ""})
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


def test_the_evidence_includes_the_number_of_reads_during_each_fault() -> None:
    """Redis is stopped from 2 s to 5 s, and the read at 4 s gets no response."""
    away = Operation("h1", "read", "j", 4, 4, FAIL, "away")
    evidence = judge(run(*READS, away, FINAL), faults=[fault_record(2, 5)])["evidence"]
    assert evidence["clients"] == {"h1": {"answered": 3, "refused": 0, "unanswered": 1}}
    (fault,) = evidence["faults"]
    assert (fault["answered"], fault["unanswered"]) == (0, 1)


@pytest.mark.parametrize(
    ("history", "expected"),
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
def test_each_violation_is_reported_once(history: list[Operation], expected: str) -> None:
    assert judge(history)["verdict"] == "invalid"
    (violation,) = violations(history)
    assert expected in violation


def test_the_keys_of_the_checks_are_the_released_ones() -> None:
    assert list(LABELS) == [
        "every split that was seen counted is in the end",
        "no replica loses a split while its Redis lives",
        "no count is ever above the last one",
        "results are those of a serial recount",
        "every job comes to its end",
        "every program is ready again",
        "no program ends unless a fault ends it",
        "every fault ends, and leaves nothing",
    ]


def test_the_rules_about_faults_apply_as_to_any_history() -> None:
    vanished = fault_record(0.5, 1.2, vanished={"reason": "it was undone", "until": 7})
    judged = judge(run(*READS, FINAL), faults=[vanished])
    assert judged["verdict"] == "unknown"
    assert "ended early on h1 because it was undone" in judged["reason"]


def test_the_report_shows_the_first_few_findings_under_their_check() -> None:
    away = Operation("h2", "final", "j", 8, 8, FAIL, "away")
    judged = judge(run(snapshot(1, "h1", "ff"), KILLED, FINAL, away), "chaos-1")
    headline, lost, *details = lines(judged | {"seed": 5})
    assert headline == "chaos-1 (seed 5): invalid: 1 job, 1 read, faults: 1 kill-redis"
    assert lost == "  failed   no counted split was lost (1 read)"
    assert re.findall(r"h1/(\d)", " ".join(details)) == ["2", "3", "4", "5", "6"]
    assert [line.strip() for line in details[5:8]] == [
        "and 1 more",
        "not checked: the final read of j failed on h2: away",
        "unknown  no replica lost a split while its Redis was up (0 reads)",
    ]


def test_the_report_of_a_run_without_a_workload_says_what_was_skipped() -> None:
    judged = judge(IDLE, "chaos-1")
    judged["evidence"]["notes"] = ["the disk was full"]
    headline, healed, skipped, noted = lines(judged)
    assert headline == "chaos-1: recovered, but no history was checked: faults: none"
    assert healed == "  passed   every fault healed cleanly (1 host)"
    assert skipped.startswith("  skipped  what your clients saw")
    assert noted == "note: the disk was full"
