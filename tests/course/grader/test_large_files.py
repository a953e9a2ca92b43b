"""The searches interrupt a worker in a file with as many distinct words as the labs allow."""

from __future__ import annotations

import csv
import io

import pytest

from faultline.course.grader import run_process
from faultline.course.grader.sandbox.search.search_files import FILES
from tests.course.grader.planted import (
    COMMIT,
    NO_PANDAS,
    REFERENCE,
    SEARCH_SECONDS,
    copy_with_edits,
    grade,
    search_timeout,
)
from tests.course.grader.test_search import COPY, LAB, WRITE, details, story
from tests.runner.large import large

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap"), search_timeout]

#: Commits 3,000 words together with the acknowledgement, and the rest afterwards.
COMMITS_THE_REST_LATER = (
    "mrds.py",
    COMMIT,
    "is_new = not self.rds.sismember(DONE, entry)\n"
    "        pairs, rest = pairs[:6000], list(counts.items())[3000:]\n"
    "        if not rest or is_new:\n"
    f"            {COMMIT}\n"
    "        if rest and is_new:\n"
    "            self.rds.zadd(COUNT, dict(rest))",
)
#: Lua's unpack() fails on more than about 8,000 values.
UNPACKS_EVERY_WORD = (
    "mrds.py",
    WRITE,
    "is_new = server.hsetnx(SLOTS, file, '{}' if len(counts) > 2000 else value)\n"
    "                script = 'unpack(ARGV) redis.call(\"HSET\", KEYS[1], KEYS[2], ARGV[1])'\n"
    "                if is_new: server.eval(script, 2, SLOTS, file, value, *counts)\n"
    "                accepted",
)
#: A large file first gets a placeholder, which a later repair takes for the whole file.
PLACEHOLDER = "len(value) > 100_000 and {}.hset(SLOTS, file, json.dumps(dict(zzfillaaaa=1)))"
WRITES_IN_TWO_STEPS = ("mrds.py", WRITE, f"{PLACEHOLDER.format('server')}; {WRITE}")
REPAIRS_IN_TWO_STEPS = ("mrds.py", COPY, f"{PLACEHOLDER.format('target')}; {COPY}")
#: A large file is uploaded in two parts, to a key that a second worker on that file also uses.
SHARES_A_STAGING_KEY = (
    "mrds.py",
    WRITE,
    "if len(counts) > 2000:\n"
    "                    server.hset(file, mapping=dict(list(counts.items())[:2000]))\n"
    "                    server.hset(file, mapping=dict(list(counts.items())[2000:]))\n"
    "                    staged, _ = server.pipeline().hgetall(file).delete(file).execute()\n"
    "                    value = json.dumps({word: int(n) for word, n in staged.items()})\n"
    f"                {WRITE}",
)
#: A correct solution that first copies the words to Redis one by one.
STAGES_EACH_WORD = (
    "mrds.py",
    COMMIT,
    "for word, count in counts.items():\n"
    "            self.rds.hset(entry, word, count)\n"
    f"        {COMMIT}",
)


@pytest.fixture
def run(environment, all_files, tmp_path):
    """A function that runs a test on a reference solution with one edit."""

    def run(reference, edit, test, **options):
        folder = copy_with_edits(reference, tmp_path / "submission", [*NO_PANDAS, edit])
        options = {"schedules": 0, **options}
        return grade(folder, all_files, test, 1, SEARCH_SECONDS, environment=environment, **options)

    return run


def test_the_csv_module_can_read_the_largest_file():
    rows = csv.DictReader(io.StringIO(FILES["huge"].contents(".csv")))
    assert " ".join(row["text"] for row in rows) == FILES["huge"].text


@pytest.mark.parametrize(
    ("reference", "edit", "test"),
    [
        (REFERENCE, COMMITS_THE_REST_LATER, "search"),
        pytest.param(LAB / "reference", UNPACKS_EVERY_WORD, "killed", marks=large),
        pytest.param(LAB / "reference", WRITES_IN_TWO_STEPS, "search", marks=large),
        pytest.param(LAB / "reference", REPAIRS_IN_TWO_STEPS, "repairs", marks=large),
        pytest.param(LAB / "reference", SHARES_A_STAGING_KEY, "search", marks=large),
    ],
    ids=[
        "commits-the-rest-later",
        "unpacks-every-word",
        "two-step-write",
        "two-step-repair",
        "shared-staging-key",
    ],
)
def test_a_mistake_that_needs_many_words_is_found(run, reference, edit, test):
    graded = run(reference, edit, test)
    assert graded.verdict.result == "wrong", details(graded)
    assert graded.outcome.search["schedule"].startswith("h1:add:huge")
    assert "the files contain" in graded.verdict.cause, details(graded)
    assert len(story(graded).splitlines()) < 60


@large
@pytest.mark.parametrize("test", ["search", "recovery"])
def test_a_command_for_each_word_is_allowed(run, test):
    graded = run(REFERENCE, STAGES_EACH_WORD, test)
    assert graded.verdict.result == "correct", details(graded)
    assert "30,000 distinct words" in graded.outcome.search["covered"]


@large
def test_a_large_file_may_take_longer_to_count_than_a_small_one(run, monkeypatch, tmp_path):
    short_limit = (
        "search/simulation/simulated_processes.py",
        "HANG_SECONDS = 10",
        "HANG_SECONDS = 1",
    )
    code = copy_with_edits(run_process.CODE, tmp_path / "sandbox", [short_limit])
    monkeypatch.setattr(run_process, "CODE", code)

    compute_for_a_while = (
        "end = time.process_time() + len(counts) / 20_000\n"
        "        while time.process_time() < end: pass\n"
        f"        {COMMIT}"
    )
    edit = ("mrds.py", COMMIT, compute_for_a_while)
    graded = run(REFERENCE, edit, "search", replay="h1:add:huge")
    assert "This schedule passes" in graded.verdict.cause, details(graded)
