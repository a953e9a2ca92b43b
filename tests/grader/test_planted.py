"""What is right is found right, and each planted mistake is found and named."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from faultline.grader.grading import Data, grade
from tests.grader.planted import ALL, REFERENCE, SECONDS, VARIANTS, plant

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap")]

#: Time limit of a run that comes to its end, seconds.
PATIENCE = 120


def test_the_reference_if_redis_dies(data: Data) -> None:
    graded = grade(REFERENCE, data, "redis", 1, PATIENCE)
    assert graded.verdict.correct, graded


@pytest.mark.parametrize("fault", ["slow", "stream"])
def test_the_reference_in_the_older_shape(data: Data, tmp_path: Path, fault: str) -> None:
    """Given only the files of that shape, and a Redis that asks for a password. Expect it to be
    right beside a worker that is stopped, and if files come while workers run."""
    older = tmp_path / "older"
    shutil.copytree(REFERENCE, older)
    for name in ("config.json", "client.py", "checkpoint.py"):
        (older / name).unlink()
    graded = grade(older, data, fault, 1, PATIENCE)
    assert graded.verdict.correct, graded
    assert graded.outcome.abandoned == (1 if fault == "stream" else 0)


@pytest.mark.parametrize("name", ["double-count", "not-atomic", *VARIANTS])
def test_a_change_gets_its_result_and_cause(data: Data, tmp_path: Path, name: str) -> None:
    """Expect one run to tell: faults hit in the middle of a commit, and not at random."""
    expected = ALL[name].expected
    fault = "redis" if name == "not-atomic" else expected.fault
    graded = grade(plant(name, tmp_path), data, fault, 1, PATIENCE if name in VARIANTS else SECONDS)
    assert graded.words
    assert (graded.verdict.result, graded.words.result) == (expected.result, expected.words), graded
    assert re.search(expected.cause, graded.verdict.cause), graded
    if name == "two-steps":  # Redis is rolled back to just after each step of the commit
        assert [note.split()[-1] for note in graded.outcome.broken] == ["FCALL", "EVAL"]
