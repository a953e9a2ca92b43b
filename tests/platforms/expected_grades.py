"""Solutions, and the grades that they must get from `faultline grade --no-sandbox` anywhere."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from faultline.course.grader.sandbox.lab_tests import LAB_TESTS, WORDS, names_for_lab
from tests.course.grader import planted, test_recovery_search, test_search
from tests.course.grader.planted import NO_PANDAS, Planted, copy_with_edits, plant
from tests.support.netns import CHECKOUT

LABS = CHECKOUT / "labs"
NOT_RUN = "not run"


@dataclass(frozen=True)
class Solution:
    """A solution and its grade.

    - ``write``: a function that writes the solution to a new directory.
    - ``options``: the options that choose its tests.
    - ``results``: the expected result of each test.
    - ``cause``: a regular expression that the explanation must contain.
    """

    write: Callable[[Path], object]
    options: str
    results: dict[str, str]
    cause: str = ""

    def check(self, results: dict[str, str], explanation: str) -> None:
        assert results == self.results, explanation

        # The explanation may be wrapped, and covers every test, so the cause can be anywhere in it.
        unwrapped = " ".join(explanation.split())
        assert re.search(self.cause.removeprefix("^"), unwrapped), explanation


def whole_lab(lab: int, folder: str, result: str, cause: str = "") -> Solution:
    """Return a solution in labs/ that gets the same result in all of a lab's tests that run."""
    results = {WORDS: NOT_RUN if lab == 5 else result}
    for name in names_for_lab(lab):
        results[name] = NOT_RUN if LAB_TESTS[name].needs_hosts else result
    return Solution(partial(shutil.copytree, LABS / folder), f"--lab {lab}", results, cause)


def variant(bug: Planted, fault: str = "") -> Solution:
    """Return a variant of the reference for labs 1 to 4, under its usual fault or ``fault``."""
    fault = fault or bug.fault
    results = {fault: bug.result, WORDS: bug.words}
    return Solution(partial(plant, bug), f"--faults {fault}", results, bug.cause)


def recovery_mistake(name: str) -> Solution:
    edits, cause, _ = test_recovery_search.MISTAKES[name]
    return variant(Planted("recovery", "wrong", cause, edits=tuple(edits)))


def lab_5_mistake(name: str, fault: str) -> Solution:
    edits, cause, _ = test_search.MISTAKES[name]
    edits = [edit if len(edit) == 3 else ("mrds.py", *edit) for edit in edits]
    edits = [*NO_PANDAS, test_search.IMPORTS, *edits]
    write = partial(copy_with_edits, LABS / "lab5/reference", edits=edits)
    return Solution(write, f"--faults {fault}", {fault: "wrong"}, cause)


REFERENCES = {
    "reference-lab-1": whole_lab(1, "reference", "correct"),
    "reference-lab-2": whole_lab(2, "reference", "correct"),
    "reference-lab-3": whole_lab(3, "reference", "correct"),
    "reference-lab-4": whole_lab(4, "reference", "correct"),
    "reference-lab-5": whole_lab(5, "lab5/reference", "correct"),
}
STARTERS = {
    "starter": whole_lab(2, "starter", "wrong", "NotImplementedError"),
    "starter-lab-5": whole_lab(5, "lab5/starter", "wrong", "NotImplementedError"),
}
WRONG_SOLUTIONS = {
    # Lab 1
    "worker-raises": variant(planted.WITHOUT_FAULTS["worker-raises"]),
    "wrong-tokenizer": variant(planted.WITHOUT_FAULTS["wrong-tokenizer-with-harmless-lua-error"]),
    # Lab 2
    "no-takeover-with-empty-reads": variant(
        planted.UNDER_WORKER_FAULTS["no-takeover-with-empty-reads"]
    ),
    "counts-a-taken-over-file-twice": variant(
        planted.UNDER_WORKER_FAULTS["counts-a-taken-over-file-twice"]
    ),
    "search-finds-a-non-atomic-commit": Solution(
        partial(plant, Planted("search", "wrong", edits=(planted.NOT_ATOMIC,))),
        "--faults search",
        {"search": "wrong"},
        "h1 ends with .*, but the files contain",
    ),
    # Lab 3
    "no-takeover-in-a-stream": variant(planted.UNDER_WORKER_FAULTS["no-takeover"], "stream"),
    # Lab 4
    "commit-is-not-atomic": variant(planted.UNDER_REDIS_FAULTS["commit-is-not-atomic"]),
    "library-is-not-loaded-again": recovery_mistake("library-is-not-loaded-again"),
    # Lab 5
    "base-name": lab_5_mistake("base-name", "search"),
    "always-acknowledges": lab_5_mistake("always-acknowledges", "search"),
}
SOLUTIONS = REFERENCES | STARTERS | WRONG_SOLUTIONS
