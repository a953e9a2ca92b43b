"""The grader's verdicts and explanations, tested on made-up outcomes without a sandbox."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from faultline.course.grader.baseline import BaselineChecker
from faultline.course.grader.judge import RunVerdict, judge
from faultline.course.grader.sandbox.sandbox_messages import (
    MISSED,
    MISSED_COMMIT,
    Outcome,
)
from faultline.course.solution.tokenizer_mistakes import describe_tokenizer

FILES = {"a": Counter(x=3, y=1), "b": Counter(x=1, z=2), "c": Counter(x=1, y=5)}
RIGHT = {"x": 5, "y": 6, "z": 2}
TWICE_B = {"x": 6, "y": 6, "z": 4}
NO_CHECKPOINT = {"unmet": ["The submission never saved a checkpoint."], "lacks_checkpoint": True}


def verdict(counts: dict[str, int], ended: str = "", **observed: Any) -> RunVerdict:
    return judge(FILES, Outcome(ended, 9.0, counts=counts, **{"complete": True, **observed}))


def cause(counts: dict[str, int], ended: str = "", **observed: Any) -> str:
    judged = verdict(counts, ended, **observed)
    assert judged.result == "wrong"
    return judged.cause


def test_a_run_with_exact_counts_is_judged_correct() -> None:
    assert verdict(RIGHT) == RunVerdict("correct", 0, {}, "")


@pytest.mark.parametrize(
    ("counts", "observed", "result"),
    [
        ({"x": 1}, {"ended": "The workers made no progress."}, "unknown"),
        ({"x": 1}, {"ended": "Exited.", "traceback": "TimeoutError"}, "unknown"),
        (RIGHT, NO_CHECKPOINT, "unknown"),
        ({"x": 1}, {"ended": "Exited.", "traceback": "KeyError"}, "wrong"),
        (TWICE_B, {"ended": "The workers made no progress."}, "wrong"),
        ({"x": 1}, {}, "wrong"),
    ],
)
def test_a_failure_that_a_busy_machine_could_cause_is_unknown(counts, observed, result) -> None:
    assert verdict(counts, **observed).result == "wrong"
    busy = verdict(counts, **observed, busy=1.0)
    assert (busy.result, "machine was so busy" in busy.cause) == (result, result == "unknown")


def test_only_a_failure_is_unknown_if_the_kernel_killed_a_process_for_lack_of_memory() -> None:
    failure = verdict({"x": 1}, out_of_memory=True)
    assert failure.result == "unknown"
    assert "ran out of memory" in failure.cause
    assert verdict(RIGHT, out_of_memory=True).correct


def test_the_explanation_says_which_files_were_skipped_or_counted_twice() -> None:
    assert cause(TWICE_B).endswith("counted b more than once.")
    both = cause({"x": 5 - 3 + 1, "y": 5, "z": 4})
    assert "counted b more than once" in both
    assert "did not count a." in both


def test_a_commit_is_reported_as_non_atomic_only_if_the_grader_saw_a_separate_write() -> None:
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
        # The submission never counts file b.
        ({"x": 4, "y": 6}, None, {"x": 4, "y": 6}, ("wrong", "wrong")),
        # The submission stores a fixed number instead of counting.
        ({"x": 8}, {"x": 8}, {"x": 8}, ("wrong", "wrong")),
    ],
)
def test_fault_tolerance_and_word_counts_get_separate_verdicts(
    first: dict[str, int],
    doubled: dict[str, int] | None,
    under_fault: dict[str, int],
    results: tuple[str, str],
) -> None:
    def outcome(counts: dict[str, int] | None) -> Outcome:
        assert counts is not None, "the grader made an unnecessary baseline run"
        return Outcome("", 1.0, counts=counts, complete=bool(counts))

    runs = {False: first, True: doubled}
    checker = BaselineChecker()
    for _ in range(2):  # the second verdict must reuse the cached baseline
        judged = checker.judge(
            FILES, "crash", outcome(under_fault), lambda doubled: outcome(runs.pop(doubled))
        )
        assert tuple(verdict.result for verdict in judged) == results


def test_the_verdict_is_unknown_if_the_baseline_run_times_out() -> None:
    late = Outcome("The run timed out after 9 s", 9.0, counts={"X": 1}, complete=True, at_work=True)
    other = Outcome("", 1.0, counts={"X": 5}, complete=True)
    assert (
        BaselineChecker().judge(FILES, "crash", other, lambda doubled: late)[0].result == "unknown"
    )


def test_the_explanation_of_a_timeout_depends_on_the_state_of_the_stream() -> None:
    """The grader examines the word counts only if no files are left in the stream."""
    late = "The run timed out after 9 s"
    assert cause(TWICE_B, late, workers=3) == f"{late}. {cause(TWICE_B)}"
    assert cause({"x": 4}, late, workers=3, pending=1, claims=1).endswith("the remaining files.")
    assert cause({"x": 4}, late, workers=3, pending=1).endswith("take over abandoned files.")
    assert cause({"x": 4}, late, pending=1, claims=1).endswith("instead of taking over.")
    assert cause({"x": 4}, late, pending=1, unread=1).endswith("never read by any worker.")
    assert cause(RIGHT, late, pending=3, at_work=True).endswith("acknowledged with XACK.")


def test_the_explanation_starts_with_library_errors_and_exceptions() -> None:
    traceback = (
        'Traceback (most recent call last):\n  File "/home/student/worker.py", line 7, in run\n'
        "    fields[name]\n    ~~~~~~^^^^^^\nKeyError: 'fname'"
    )
    explanation = cause(
        {}, "all workers exited", traceback=traceback, library_error="mylib.lua: line 1"
    )
    assert explanation.startswith(
        "mylib.lua: line 1. worker.py, line 7: KeyError: 'fname'. all work"
    )


def test_a_timeout_gives_an_unknown_verdict_only_if_more_time_could_help() -> None:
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


def test_a_run_is_never_judged_correct_from_its_printed_counts_alone() -> None:
    printed = verdict({"y": 6, "x": 5}, complete=False)
    assert (printed.result, "only the 2 words" in printed.cause) == ("unknown", True)
    assert cause({"x": 5, "z": 2}, complete=False)
    assert cause({}, complete=False).startswith("No counts")


def test_the_verdict_is_unknown_if_the_fault_was_never_injected() -> None:
    assert verdict(RIGHT, missed=MISSED).result == "unknown"
    assert verdict(RIGHT, missed=MISSED_COMMIT).result == "unknown"


@pytest.mark.parametrize(
    ("fault", "extra", "result"),
    [("crash", 0, "unknown"), ("crash", 1, "wrong"), ("none", 0, "wrong")],
)
def test_the_verdict_is_unknown_if_the_redis_server_may_have_caused_a_timeout(
    fault: str, extra: int, result: str
) -> None:
    fault_free = Outcome("", 1.0, counts=RIGHT, complete=True)
    counts = {word: count + extra for word, count in RIGHT.items()}
    outcome = Outcome("The run timed out.", 60.0, counts=counts, complete=True, may_stall=True)
    run, _ = BaselineChecker().judge(FILES, fault, outcome, lambda doubled: fault_free)
    assert (run.result, "Valkey 9" in run.cause) == (result, result == "unknown")


def test_a_bug_in_the_top_method_affects_only_the_verdict_on_word_counts() -> None:
    outcome = Outcome("", 1.0, counts=RIGHT, complete=True, top_error="top() returned a str.")
    run, words = BaselineChecker().judge(FILES, "crash", outcome, lambda doubled: outcome)
    assert (run.result, words.result, words.cause) == ("correct", "wrong", outcome.top_error)


@pytest.mark.parametrize(("name", "rule"), [("a.csv", 'str(text).split(" ")'), ("a", ".split()")])
@pytest.mark.parametrize("counts", [{"x": 3}, {"x": 2}, {"x": 4}])
def test_the_explanation_says_how_text_should_be_split_into_words(
    name: str, rule: str, counts: dict[str, int]
) -> None:
    outcome = Outcome("", 1.0, counts=counts, complete=True)
    assert rule in judge({name: Counter(x=2, X=1)}, outcome).cause


@pytest.mark.parametrize(
    ("duty", "observed"), [("takeovers", {"pending": 1}), ("checkpoints", NO_CHECKPOINT)]
)
def test_the_keep_client_option_is_suggested_only_if_it_may_help(
    duty: str, observed: dict[str, Any]
) -> None:
    assert "--keep-client" in cause({"x": 4}, client_duties=["setup", duty], **observed)
    assert "--keep-client" not in cause({"x": 4}, client_duties=["setup"], **observed)


@pytest.mark.parametrize(
    ("split", "description"),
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
def test_the_grader_describes_how_a_tokenizer_differs_from_the_expected_one(
    split: Callable[[str], list[str]], description: str
) -> None:
    texts = ("One, two\nthree  four ", "nan", "Don't stop.")
    expected = Counter(word for text in texts for word in text.split(" "))
    actual = Counter(word for text in texts for word in split(text))
    assert describe_tokenizer(expected, actual) == description


def test_a_submission_is_not_blamed_if_the_grader_itself_fails() -> None:
    judged = verdict(TWICE_B, "The sandbox crashed.", grader_failed=True)
    assert (judged.result, judged.cause) == ("unknown", "The sandbox crashed.")
