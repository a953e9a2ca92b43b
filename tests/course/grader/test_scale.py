"""Labs 2 and 4 are also tested on as many files as they allow."""

from __future__ import annotations

import re

import pytest

from tests.course.grader.planted import Planted, grade, plant
from tests.runner.large import all_but

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap")]

ADD_FILE = "self.files.append(name)"
VARIANTS = {
    "reference-in-lab-2": Planted("scale", "correct"),
    "reference-in-lab-4": Planted("redis-scale", "correct"),
    "skips-a-thousand-files": Planted(
        "scale",
        "wrong",
        r"did not count a/a-\d+\.csv, .* other files\. If only this test fails",
        edits=(("mrds.py", ADD_FILE, f"if '-1' not in name: {ADD_FILE}"),),
    ),
    "identifies-a-file-by-its-base-name": Planted(
        "scale",
        "wrong",
        "too low for 3 words.* same name and text",
        edits=(("mrds.py", ADD_FILE, f"if self.rds.sadd('names', Path(name).name): {ADD_FILE}"),),
    ),
    "cannot-add-many-files-again": Planted(
        "redis-scale",
        "wrong",
        "too many files",
        edits=(
            ("mylib.lua", "local number", "assert(#argv < 999, 'too many files') local number"),
        ),
    ),
    "tokenizing-mistake-without-effect": Planted(
        "scale", "correct", words="wrong", edits=(("worker.py", 'split(" ")', "split()"),)
    ),
    "tokenizing-mistake-in-every-word": Planted(
        "scale",
        "unknown",
        "fix the words test first",
        words="wrong",
        edits=(("worker.py", "str(text)", "str(text).upper()"),),
    ),
}


@pytest.mark.parametrize(
    "name", all_but(VARIANTS, "skips-a-thousand-files", "cannot-add-many-files-again")
)
def test_each_variant_gets_its_verdict(environment, ten_files, tmp_path, name):
    variant = VARIANTS[name]
    folder = plant(variant, tmp_path / "submission")
    graded = grade(folder, ten_files, variant.fault, 1, 300, environment=environment)
    assert graded.verdict.result == variant.result, graded.verdict
    assert re.search(variant.cause, graded.verdict.cause), graded.verdict
    assert graded.words.result == variant.words
