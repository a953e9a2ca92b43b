"""The grader passes correct solutions, and finds and explains each planted bug.

One run must be enough to find a bug, because the grader aims its faults at the middle of a commit.
"""

from __future__ import annotations

import re
from collections import Counter

import pytest

from faultline.course.grader import run_process
from faultline.course.grader.baseline import BaselineChecker
from faultline.course.grader.input_data import Data
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS
from faultline.course.grader.sandbox.sandbox_messages import Outcome
from tests.course.grader.planted import (
    NOT_ATOMIC,
    NOT_ATOMIC_CAUSE,
    OLDER_LAYOUT,
    PACED,
    TWO_STEP_COMMIT,
    UNDER_REDIS_FAULTS,
    UNDER_WORKER_FAULTS,
    WITHOUT_FAULTS,
    Planted,
    copy_with_edits,
    grade,
    plant,
    seconds_per_file,
)
from tests.runner.large import each

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap")]
#: A marker for tests that spend most of their time waiting for Redis. They run in parallel with the
#: other tests in this file.
redis_group = pytest.mark.xdist_group("grader-redis-faults")


def correct_baseline(data: Data) -> BaselineChecker:
    """Return a checker with a correct baseline already cached, which saves a fault-free run."""
    checker = BaselineChecker()
    outcome = Outcome("", 1.0, counts=sum(data.expected.values(), Counter()), complete=True)
    checker.judge(data.expected, "none", outcome, lambda doubled: outcome)
    return checker


@pytest.fixture
def assert_verdict(environment, all_files, ten_files, tmp_path, monkeypatch):
    """A function that grades a variant once, checks its verdicts, and returns the run."""

    def assert_verdict(planted, *, data=None, timeout=120, measure_baseline=False):
        sandbox = copy_with_edits(run_process.CODE, tmp_path / "sandbox", planted.sandbox_edits)
        monkeypatch.setattr(run_process, "CODE", sandbox)
        data = data or (all_files if LAB_TESTS[planted.fault].injects_faults else ten_files)
        measure_baseline = measure_baseline or planted.words != "correct"
        baseline = BaselineChecker() if measure_baseline else correct_baseline(data)
        submission = plant(planted, tmp_path / "submission")
        run = grade(
            submission, data, planted.fault, 1, timeout, environment=environment, own=baseline
        )
        details = f"{run.verdict}\n{run.words}\n{run.outcome.broken}\n{run.outcome.output}"
        assert (run.verdict.result, run.words.result) == (planted.result, planted.words), details
        assert re.search(planted.cause, run.verdict.cause), details
        return run

    return assert_verdict


@pytest.mark.parametrize("name", each(3, WITHOUT_FAULTS))
def test_each_variant_gets_its_expected_verdict_without_faults(assert_verdict, name):
    run = assert_verdict(WITHOUT_FAULTS[name])
    assert not run.outcome.at_work
    if name == "worker-raises":
        assert 'File "/home/student/worker.py"' in run.outcome.traceback


@pytest.mark.parametrize("name", each(2, UNDER_WORKER_FAULTS))
def test_each_variant_gets_its_expected_verdict_when_workers_crash_or_straggle(
    assert_verdict, name
):
    run = assert_verdict(UNDER_WORKER_FAULTS[name])
    if name == "wrong-tokenizer":
        assert re.match("Unlike [^.]* splits on any whitespace", run.words.cause)
    if name == "reference-in-the-older-layout":
        assert run.outcome.abandoned == 0


@redis_group
@pytest.mark.parametrize("name", each(2, UNDER_REDIS_FAULTS))
def test_each_variant_gets_its_expected_verdict_when_redis_is_killed(assert_verdict, name):
    assert_verdict(UNDER_REDIS_FAULTS[name])


@redis_group
def test_the_grader_rolls_redis_back_after_each_step_of_a_commit(assert_verdict):
    run = assert_verdict(TWO_STEP_COMMIT)
    assert [note.split()[-1] for note in run.outcome.broken] == ["FCALL", "EVAL"]


def test_a_non_atomic_commit_is_judged_wrong_when_workers_crash(assert_verdict):
    planted = Planted("crash", "wrong", NOT_ATOMIC_CAUSE, edits=(PACED, NOT_ATOMIC))
    assert_verdict(planted, measure_baseline=True)


def test_the_reference_solution_passes_if_a_worker_is_killed_during_a_stream(assert_verdict):
    run = assert_verdict(Planted("stream", "correct", edits=(PACED,), deleted=OLDER_LAYOUT))
    assert run.outcome.abandoned == 1


def test_the_verdict_is_unknown_if_a_correct_solution_is_too_slow(assert_verdict, all_files):
    planted = Planted(
        "one-worker",
        "unknown",
        "^The run timed out after 2 s.* --timeout",
        words="unknown",
        edits=(seconds_per_file(1),),
        # Treat any progress as recent, so that a busy machine cannot make the run look stuck.
        sandbox_edits=(("activity.py", "max(RECENT_FRACTION * seconds, RECENT_SECONDS)", "600"),),
    )
    assert_verdict(planted, data=all_files, timeout=2)
