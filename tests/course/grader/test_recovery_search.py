"""Lab 4's search finds what a crash of Redis can lose, and passes solutions that lose nothing."""

from __future__ import annotations

import re

import pytest

from tests.course.grader.planted import (
    ADD_ONCE,
    OLDER_LAYOUT,
    SEARCH_SECONDS,
    Planted,
    grade,
    plant,
    search_timeout,
)
from tests.course.grader.test_search import details, story
from tests.runner.large import all_but, large

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap"), search_timeout]

# These lines of the reference solution are replaced in several variants.
IS_SAVED = "is_saved = self._is_result_saved()"
REQUEUE = "if (added := self.rds.xlen(IN)) < len(self.files):"
NO_FIRST_SAVE = ("mrds.py", "self.rds.save()", "pass")
CRASH = r"server on h1 +crashes"


def instead_of_checking_the_save(*lines):
    return ("mrds.py", IS_SAVED, "\n            ".join([*lines, "is_saved = True"]))


def proves_its_save_with(token):
    """Return an edit in which a process trusts its SAVE if a token from before it has survived.

    That process then tells the others that the job is finished.
    """
    mark = "return redis.call('SCARD', 'done') == tonumber(ARGV[2])"
    mark += " and redis.call('SADD', 'tokens', ARGV[1])"
    return instead_of_checking_the_save(
        "if self.rds.get('finished'): return False",
        f"token = {token}",
        f"if self.rds.eval({mark!r}, 0, token, len(self.files)) is None: return True",
        "try: self.rds.save()",
        "except ResponseError: return True",
        "if not self.rds.sismember('tokens', token): return True",
        "self.rds.set('finished', 1)",
    )


#: Each mistake, as (edits, the expected conclusion, a line that the story must have).
MISTAKES = {
    "files-are-not-saved": (
        [("mrds.py", REQUEUE, "if False:")],
        "did not finish within 90 s .* no counts for /in/a.csv",
        CRASH,
    ),
    "group-is-not-created-again": (
        [
            NO_FIRST_SAVE,
            (
                "mrds.py",
                "raise\n                self._prepare()",
                "raise\n                self.rds.function_load(LIBRARY.read_text(), replace=True)"
                "; assert 'NOGROUP' not in str(error), error",
            ),
        ],
        "one died with .*NOGROUP",
        r"worker \d on h1 .* raises .*NOGROUP",
    ),
    "library-is-not-loaded-again": (
        [
            ("mrds.py", ' and "Function not found" not in str(error)', ""),
            NO_FIRST_SAVE,
        ],
        "Function not found",
        rf"(?s){CRASH}.*client on h1 +mrds.py",
    ),
    "counts-are-not-saved": (
        [instead_of_checking_the_save()],
        "workers have exited",
        CRASH,
    ),
    "waits-for-a-save-that-began-too-early": (
        [
            instead_of_checking_the_save(
                "self.checkpoint()",
                "while self.rds.info()['rdb_bgsave_in_progress']: time.sleep(0.1)",
                "if self.rds.scard(DONE) < len(self.files): return True",
            )
        ],
        "workers have exited|ends with",
        CRASH,
    ),
    "checks-the-counts-and-the-save-separately": (
        [("mrds.py", IS_SAVED, "is_saved = not self.rds.info()['rdb_changes_since_last_save']")],
        "workers have exited",
        CRASH,
    ),
    "shares-its-token-between-processes": (
        [proves_its_save_with("'job'")],
        "workers have exited|ends with",
        rf"(?s){CRASH}.*SISMEMBER tokens job -> h1: 1.*{CRASH}",
    ),
    "retries-for-only-three-seconds": (
        [("mrds.py", "ConstantBackoff(0.1), 600", "ConstantBackoff(0.1), 30")],
        "was counted twice",
        "restarts from its last checkpoint after 5 s",
    ),
    "repeats-a-step-of-its-recovery": (
        [
            NO_FIRST_SAVE,
            ("mrds.py", "flushall()", "flushall(); self.rds.function_flush()"),
            (
                "mrds.py",
                "self.rds.function_load(LIBRARY.read_text(), replace=True)",
                "self.rds.function_list() or self.rds.function_load(LIBRARY.read_text())",
            ),
        ],
        "already exists",
        CRASH,
    ),
    "dies-while-redis-is-loading": (
        [
            (
                "mrds.py",
                "call_with_retry(send, lambda _: None)",
                "call_with_retry(send, lambda error: 1 / ('is loading' not in str(error)))",
            )
        ],
        "ZeroDivisionError",
        "error: LOADING",
    ),
    "never-resets-its-retries": (
        [
            ("mrds.py", "class MyRedis", "RETRIES = iter(range(120))\n\n\nclass MyRedis"),
            (
                "mrds.py",
                "call_with_retry(send, lambda _: None)",
                "call_with_retry(send, lambda _: next(RETRIES))",
            ),
        ],
        "StopIteration",
        rf"(?s)({CRASH}.*){{5}}",
    ),
    "repeats-a-commit": (
        [("mylib.lua", ADD_ONCE, "redis.call('SADD', done, entry) do")],
        "was counted twice",
        CRASH,
    ),
    "top-hides-an-outage": (
        [
            (
                "mrds.py",
                "rows = self.rds.zrevrange(COUNT, 0, n - 1, withscores=True)",
                "try: rows = Redis().zrevrange(COUNT, 0, n - 1, withscores=True)\n"
                "        except Exception: rows = []",
            )
        ],
        r"top\(\) returned the counts \[\], but",
        CRASH,
    ),
}


@pytest.fixture
def recovery(environment, ten_files, tmp_path):
    """A function that searches a variant of the reference solution."""

    def recovery(edits=(), deleted=(), **options):
        planted = Planted("recovery", "", edits=tuple(edits), deleted=deleted)
        folder = plant(planted, tmp_path / "submission")
        return grade(
            folder, ten_files, "recovery", 1, SEARCH_SECONDS, environment=environment, **options
        )

    return recovery


@large
@pytest.mark.parametrize("deleted", [(), OLDER_LAYOUT], ids=["current", "older-layout"])
def test_the_reference_survives_a_crash_at_every_step(recovery, deleted):
    graded = recovery(deleted=deleted)
    assert graded.verdict.result == "correct", details(graded)


@pytest.mark.parametrize("name", all_but(MISTAKES, "library-is-not-loaded-again"))
def test_each_way_to_lose_data_in_a_crash_is_found(recovery, name):
    edits, conclusion, line = MISTAKES[name]
    graded = recovery(edits)
    assert graded.verdict.result == "wrong", details(graded)
    assert re.search(conclusion, graded.verdict.cause), details(graded)
    assert re.search(line, story(graded)), details(graded)


@large
def test_a_new_token_for_each_save_is_allowed(recovery):
    graded = recovery([proves_its_save_with("__import__('uuid').uuid4().hex")])
    assert graded.verdict.result == "correct", details(graded)


@large
def test_a_solution_that_relies_on_automatic_saves_is_not_failed(recovery):
    graded = recovery([("mrds.py", "self.rds.save()", "self.rds.config_set('save', '1 1')")])
    assert graded.verdict.result == "unknown", details(graded)
    assert "save automatically" in graded.verdict.cause


@large
def test_a_crash_also_breaks_a_connection_that_only_asks_for_its_id(recovery):
    is_done = "if self.files and self.rds.scard(DONE)"
    ask_for_id = (
        "if not hasattr(self, 'probe'): self.probe = PatientRedis(single_connection_client=True)\n"
        "        self.probe.client_id()\n"
        f"        {is_done}"
    )
    graded = recovery([("mrds.py", is_done, ask_for_id)], replay="h1rx4,h1:crash")
    assert "This schedule passes" in graded.verdict.cause, details(graded)


@large
def test_a_crash_changes_the_process_id_along_with_the_run_id(recovery):
    is_done = "if self.files and self.rds.scard(DONE)"
    compare_ids = (
        "info = self.rds.info()\n"
        "        runs = vars(self).setdefault('runs', {})\n"
        "        assert runs.setdefault(info['process_id'], info['run_id']) == info['run_id']\n"
        f"        {is_done}"
    )
    graded = recovery([("mrds.py", is_done, compare_ids)], replay="h1rx12,h1:crash")
    assert "This schedule passes" in graded.verdict.cause, details(graded)
