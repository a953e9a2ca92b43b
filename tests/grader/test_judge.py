"""Verdicts on literal counts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from faultline.grader.baseline import BaselineChecker
from faultline.grader.judge import RunVerdict, judge
from faultline.grader.sandbox.task import MISSED, MISSED_COMMIT, NO_CHECKPOINT, Outcome
from faultline.grader.tokenizers import describe_tokenizer

FILES = {"a": Counter(x=3, y=1), "b": Counter(x=1, z=2), "c": Counter(x=1, y=5)}
RIGHT = {"x": 5, "y": 6, "z": 2}
TWICE_B = {"x": 6, "y": 6, "z": 4}


def verdict(counts: dict[str, int], ended: str = "", **found: Any) -> RunVerdict:
    return judge(FILES, Outcome(ended, 9.0, counts=counts, **{"complete": True, **found}))


def cause(counts: dict[str, int], ended: str = "", **found: Any) -> str:
    judged = verdict(counts, ended, **found)
    assert judged.result == "wrong"
    return judged.cause


def test_what_is_right() -> None:
    assert verdict(RIGHT) == RunVerdict("correct", 0, {}, "")


def test_files_counted_twice_or_not_at_all_are_named() -> None:
    assert cause(TWICE_B).endswith("counted b more than once.")
    both = cause({"x": 5 - 3 + 1, "y": 5, "z": 4})
    assert "counted b more than once" in both
    assert "did not count a." in both


def test_only_a_commit_that_was_seen_in_parts_is_blamed() -> None:
    part = {"x": 6, "y": 6, "z": 2}
    assert cause(part).endswith("too high for 1 word and too low for 0 words.")
    assert "not atomic" in cause(part, single_write="ZINCRBY")


@pytest.mark.parametrize(
    ("first", "doubled", "under_fault", "results"),
    [
        (RIGHT, None, TWICE_B, ("wrong", "correct")),
        ({"x": 5}, {"x": 10}, {"x": 5}, ("correct", "wrong")),
        ({"x": 5}, {"x": 10}, {"x": 6}, ("wrong", "wrong")),
        ({}, None, {}, ("wrong", "wrong")),
        # It never counts file b.
        ({"x": 4, "y": 6}, None, {"x": 4, "y": 6}, ("wrong", "wrong")),
        # It stores a number without counting.
        ({"x": 8}, {"x": 8}, {"x": 8}, ("wrong", "wrong")),
    ],
)
def test_words_and_faults_are_two_questions(
    first: dict[str, int],
    doubled: dict[str, int] | None,
    under_fault: dict[str, int],
    results: tuple[str, str],
) -> None:
    def outcome(counts: dict[str, int] | None) -> Outcome:
        assert counts is not None, "a needless run"
        return Outcome("", 1.0, counts=counts, complete=bool(counts))

    runs = {False: first, True: doubled}
    own = BaselineChecker()
    for _ in range(2):  # the second time, it knows the count without faults
        judged = own.judge(
            FILES, "crash", outcome(under_fault), lambda doubled: outcome(runs.pop(doubled))
        )
        assert tuple(one.result for one in judged) == results


def test_an_own_count_that_takes_too_long() -> None:
    late = Outcome("The run timed out after 9 s", 9.0, counts={"X": 1}, complete=True, at_work=True)
    other = Outcome("", 1.0, counts={"X": 5}, complete=True)
    assert (
        BaselineChecker().judge(FILES, "crash", other, lambda doubled: late)[0].result == "unknown"
    )


def test_what_never_ended() -> None:
    """Given a run that was cut short. Expect its counts to be judged only if nothing was left."""
    late = "The run timed out after 9 s"
    assert cause(TWICE_B, late, workers=3) == f"{late}. {cause(TWICE_B)}"
    assert cause({"x": 4}, late, workers=3, pending=1, claims=1).endswith("the remaining files.")
    assert cause({"x": 4}, late, workers=3, pending=1).endswith("take over abandoned files.")
    assert cause({"x": 4}, late, pending=1, claims=1).endswith("instead of taking over.")
    assert cause({"x": 4}, late, pending=1, unread=1).endswith("never read by any worker.")
    assert cause(RIGHT, late, pending=3, at_work=True).endswith("acknowledged with XACK.")


def test_an_exception_comes_first() -> None:
    traceback = (
        'Traceback (most recent call last):\n  File "/home/student/worker.py", line 7, in run\n'
        "    fields[name]\n    ~~~~~~^^^^^^\nKeyError: 'fname'"
    )
    given = cause({}, "all had ended", traceback=traceback, library_error="mylib.lua: line 1")
    assert given.startswith("mylib.lua: line 1. worker.py, line 7: KeyError: 'fname'. all had")


def test_what_nobody_can_tell() -> None:
    """Given a run that would have been right later, a client that printed but a few counts, and a
    fault that never came. Expect no verdict, unless what is known is already wrong."""
    late: dict[str, Any] = {
        "ended": "The run timed out after 9 s",
        "at_work": True,
        "pending": 1,
        "unread": 1,
    }
    assert "1 of 3 files. Try --timeout 40." in verdict({"x": 4}, **late).cause
    assert cause(TWICE_B, **late)
    unacknowledged = verdict({"x": 4}, **late | {"pending": 3, "unread": 0})
    assert (unacknowledged.result, "(XACK)" in unacknowledged.cause) == ("unknown", True)
    assert cause({}, **late | {"pending": 3, "unread": 0, "workers": 2, "deliveries": 2})
    late |= {"unread": 0, "workers": 3, "abandoned": 1}
    assert "No worker called XAUTOCLAIM" in cause({"x": 4}, **late)
    printed = verdict({"y": 6, "x": 5}, complete=False)
    assert (printed.result, "only the 2 words" in printed.cause) == ("unknown", True)
    assert cause({"x": 5, "z": 2}, complete=False)
    assert cause({}, complete=False).startswith("No counts")
    assert verdict(RIGHT, broken=[MISSED]).result == "unknown"
    assert verdict(RIGHT, broken=["2.0 s: worker 12 killed", MISSED_COMMIT]).result == "unknown"


@pytest.mark.parametrize(
    ("fault", "extra", "result"),
    [("crash", 0, "unknown"), ("crash", 1, "wrong"), ("none", 0, "wrong")],
)
def test_a_failure_that_the_server_may_have_caused_is_unknown(
    fault: str, extra: int, result: str
) -> None:
    fault_free = Outcome("", 1.0, counts=RIGHT, complete=True)
    counts = {word: count + extra for word, count in RIGHT.items()}
    outcome = Outcome("The run timed out.", 60.0, counts=counts, complete=True, may_stall=True)
    run, _ = BaselineChecker().judge(FILES, fault, outcome, lambda doubled: fault_free)
    assert (run.result, "Valkey 9" in run.cause) == (result, result == "unknown")


def test_a_broken_top_fails_only_the_words_test() -> None:
    outcome = Outcome("", 1.0, counts=RIGHT, complete=True, top_error="top() returned a str.")
    run, words = BaselineChecker().judge(FILES, "crash", outcome, lambda doubled: outcome)
    assert (run.result, words.result, words.cause) == ("correct", "wrong", outcome.top_error)


@pytest.mark.parametrize(("name", "rule"), [("a.csv", 'str(text).split(" ")'), ("a", ".split()")])
@pytest.mark.parametrize("counts", [{"x": 3}, {"x": 2}, {"x": 4}])
def test_the_expected_word_rule_is_stated(name: str, rule: str, counts: dict[str, int]) -> None:
    outcome = Outcome("", 1.0, counts=counts, complete=True)
    assert rule in judge({name: Counter(x=2, X=1)}, outcome).cause


@pytest.mark.parametrize(
    ("duty", "found"), [("takeovers", {"pending": 1}), ("checkpoints", {"unmet": [NO_CHECKPOINT]})]
)
def test_keep_client_is_suggested_only_if_it_may_help(duty: str, found: dict[str, Any]) -> None:
    assert "--keep-client" in cause({"x": 4}, client_duties=["setup", duty], **found)
    assert "--keep-client" not in cause({"x": 4}, client_duties=["setup"], **found)


@pytest.mark.parametrize(
    ("split", "way"),
    [
        (lambda text: text.split(), "splits on any whitespace"),
        (lambda text: text.strip().split(" "), "strips leading or trailing spaces"),
        (
            lambda text: [word.strip(",.") for word in text.lower().split()],
            "splits on any whitespace, converts words to lowercase and strips "
            "punctuation from the ends of words",
        ),
        (lambda text: [] if text == "nan" else text.split(" "), "skips tweets that have no text"),
        (lambda text: text.split(" ")[1:], ""),
    ],
)
def test_another_way_to_split_is_named(split: Callable[[str], list[str]], way: str) -> None:
    texts = ("One, two\nthree  four ", "nan", "Don't stop.")
    labs = Counter(word for text in texts for word in text.split(" "))
    assert describe_tokenizer(labs, Counter(word for text in texts for word in split(text))) == way
