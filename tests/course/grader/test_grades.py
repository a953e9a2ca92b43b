"""Storing graded runs, and turning them into grades and feedback."""

from __future__ import annotations

import csv
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest
from rich.console import Console

from cgroups import own_limits
from faultline.course.grader.grade_command import caveats, default_jobs
from faultline.course.grader.grades import grade_store, gradebook, gradescope, trace
from faultline.course.grader.grades.feedback import feedback
from faultline.course.grader.grades.grade_store import RUNS, GradedRun, Settings, Store
from faultline.course.grader.grades.gradebook import GRADES
from faultline.course.grader.grades.points import read_points
from faultline.course.grader.grades.terminal_output import Progress, common_failure
from faultline.course.grader.judge import CORRECT, Result, RunVerdict
from faultline.course.grader.sandbox.lab_tests import names_for_lab
from faultline.course.grader.sandbox.sandbox_messages import Outcome
from faultline.course.grader.submissions import Submission
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener
from tests.runner.machine import needs_root
from tests.support.ownership import SHARED, access, share

SETTINGS = Settings(
    faults=("none", "crash"),
    runs=2,
    seed=1,
    seconds=60,
    keep_client=False,
    all_runs=False,
)


def run(
    name: str, fault: str, number: int, result: Result = "correct", seconds: float = 1
) -> GradedRun:
    cause = "" if result == "correct" else "lost"
    outcome = Outcome("", seconds, traceback="KeyError: ```")
    verdict = RunVerdict(result, 1, {"a": (2, 1)}, cause)
    return GradedRun(name, fault, number, 60, verdict, outcome, CORRECT)


def store_a_run_of_another_grader(folder: Path) -> None:
    store = Store(folder, replace(SETTINGS, faults=("none",), runs=1))
    with patch.object(grade_store, "grader_version", return_value="another"):
        store.record(Submission("ada", digest="1"))
    store.add(run("ada", "none", 1))
    store.add(run("ada", "words", 1))


def test_the_columns_of_words_and_of_the_search_come_last(tmp_path: Path) -> None:
    store = Store(tmp_path, replace(SETTINGS, faults=("search", "none")))

    (row,) = gradebook.grade_rows([store.record(Submission("ada"))], {})

    assert list(row)[-3:] == ["feedback", "words", "search"]


def test_stored_runs_are_reused_until_the_submission_is_modified(tmp_path: Path) -> None:
    ada = Submission("ada", digest="1")
    store = Store(tmp_path, SETTINGS)
    for submission in (ada, Submission("ben", digest="1")):
        store.record(submission)
        store.add(run(submission.name, "none", 1))
        store.add(run(submission.name, "none", 2))
    store.add(run("ada", "crash", 1, "wrong"))
    store.add(run("ada", "words", 1))
    with pytest.raises(UsageError, match="Another command"):
        Store(tmp_path, SETTINGS)
    del store
    # A killed command leaves a partial line behind.
    with (tmp_path / RUNS).open("a") as file:
        file.write('{"settings": "')
    # Ada needs no more runs, because she failed her first "crash" run. Ben still needs two.
    store = Store(tmp_path, SETTINGS)
    assert store.record(ada).complete
    assert list(store.record(Submission("ben", digest="1")).missing("crash")) == [1, 2]
    # If Ada submits different files, her stored runs no longer count.
    assert list(store.record(Submission("ada", digest="2")).missing("crash")) == [1, 2]
    # While Ada's original files are being regraded, their previous grade is shown.
    store.begin(ada)
    assert [record.overall for record in store.shown()] == ["wrong", "unfinished"]


def test_runs_from_another_grader_are_not_reused_even_with_the_same_settings(
    tmp_path: Path,
) -> None:
    """A test may keep its name, and yet check more than it did."""
    store_a_run_of_another_grader(tmp_path)
    store = Store(tmp_path, replace(SETTINGS, faults=("none",), runs=1))

    assert store.record(Submission("ada", digest="1")).overall == "unfinished"
    assert store.record(Submission("ada", digest="1")).missing("none") == [1]

    (shown,) = store.shown()
    assert shown.overall == "correct"
    assert "another version of faultline" in feedback(shown, {})


def test_the_words_test_is_unfinished_until_unusual_words_are_checked(tmp_path: Path) -> None:
    store = Store(tmp_path, replace(SETTINGS, faults=("none",), runs=1))
    record = store.record(Submission("ada", digest="1"))

    store.add(run("ada", "none", 1))
    assert record.results == {"words": "unfinished", "none": "correct"}

    store.add(run("ada", "words", 1, "wrong"))
    assert record.results == {"words": "wrong", "none": "correct"}
    assert gradebook.cause(record) == "words: lost."
    assert "fab grade . --faults none" in feedback(record, {})
    assert "baseline" not in feedback(record, {})


def test_a_replay_does_not_check_unusual_words(tmp_path: Path) -> None:
    store = Store(tmp_path, replace(SETTINGS, faults=("killed",), replay="add a h1"))
    record = store.record(Submission("ada"))

    store.add(run("ada", "killed", 1))

    assert record.complete
    assert "unusual" not in feedback(record, {})


def test_unusual_words_are_not_checked_if_top_is_broken(tmp_path: Path) -> None:
    store = Store(tmp_path, replace(SETTINGS, faults=("redis", "recovery"), runs=1))
    record = store.record(Submission("ada"))
    outcome = Outcome("", 1, top_error="top() raised")
    words = RunVerdict("wrong", 0, {}, outcome.top_error)

    store.add(replace(run("ada", "redis", 1), outcome=outcome, words=words))
    store.add(run("ada", "recovery", 1))

    assert record.complete
    assert record.result("words") == "wrong"


@pytest.mark.parametrize(
    ("result", "faults"), [("correct", ["none"]), ("wrong", ["none", "words"])]
)
def test_the_check_of_unusual_words_has_a_row_only_if_it_did_not_pass(
    tmp_path: Path, result: Result, faults: list[str]
) -> None:
    store = Store(tmp_path, replace(SETTINGS, faults=("none",), runs=1))
    record = store.record(Submission("ada"))
    store.add(run("ada", "none", 1))
    store.add(run("ada", "words", 1, result))

    progress = Progress(Listener(), {}, as_csv=False)
    progress.begin([record])

    assert [row["fault"] for row in progress.end([], []).answer["runs"]] == faults


def test_a_caveat_lists_the_submissions_graded_by_another_version_of_faultline(
    tmp_path: Path,
) -> None:
    store_a_run_of_another_grader(tmp_path)
    store = Store(tmp_path, replace(SETTINGS, faults=("none",), runs=1))
    store.record(Submission("ben"))
    store.add(run("ben", "none", 1))
    (caveat,) = caveats(store.shown(), tmp_path)
    assert "another version of faultline for ada." in caveat


def test_the_feedback_says_if_the_top_method_was_not_checked(
    tmp_path: Path,
) -> None:
    record = Store(tmp_path, replace(SETTINGS, keep_client=True)).record(Submission("ada"))
    assert "top() was not checked" in feedback(record, {})
    assert "does not check MyRedis.top()" in next(caveats([record], tmp_path))


def test_timed_out_runs_are_repeated_if_the_timeout_is_increased(tmp_path: Path) -> None:
    """A run with an unknown verdict is repeated even if the timeout has not changed."""
    outcomes: dict[str, tuple[Result, float]] = {
        "right": ("correct", 9),
        "wrong": ("wrong", 9),
        "late": ("wrong", 60),
        "slow": ("unknown", 60),
    }
    settings = replace(SETTINGS, runs=1)
    store = Store(tmp_path, settings)
    for name, (result, seconds) in outcomes.items():
        store.record(Submission(name))
        store.add(run(name, "none", 1, result, seconds))
    for limit, repeated in ((60, ["slow"]), (90, ["late", "slow"])):
        del store
        store = Store(tmp_path, replace(settings, seconds=limit))
        missing = {name: store.record(Submission(name)).missing("none") for name in outcomes}
        assert [name for name, numbers in missing.items() if numbers] == repeated


def test_the_points_for_a_fault_are_awarded_only_if_all_its_runs_are_correct(
    tmp_path: Path,
) -> None:
    """If a run is inconclusive, the points for its fault are shown as a question mark."""
    (tmp_path / "points.toml").write_text("none = 5\ncrash = 2.5\n")
    points = read_points(str(tmp_path / "points.toml"), SETTINGS)
    store = Store(tmp_path, SETTINGS)
    for name, result in (("ada", "correct"), ("Ada?", "wrong"), ("ada:", "unknown")):
        store.record(Submission(name, digest="1"))
        for number in (1, 2):
            store.add(run(name, "none", number))
        store.add(run(name, "crash", 1))
        store.add(run(name, "crash", 2, result))
    store.record(Submission("nul", reason="no worker.py"))
    assert gradebook.write_grades(tmp_path, store.shown(), points, print)
    assert not gradebook.write_grades(tmp_path, store.shown(), points, print)
    with (tmp_path / GRADES).open(encoding="utf-8-sig") as file:
        rows = {row["submission"]: row for row in csv.DictReader(file)}
    assert {name: row["points"] for name, row in rows.items()} == {
        "ada": "7.5", "Ada?": "5", "ada:": "5 + ?", "nul": "?"
    }  # fmt: skip
    assert list(rows["ada"]) == [
        "submission", "result", "none", "crash", "none points", "crash points", "points", "cause",
        "feedback", "words",
    ]  # fmt: skip
    # The feedback file names must be valid on Windows, and unique even if case is ignored.
    files = {name: row["feedback"].removeprefix("feedback/") for name, row in rows.items()}
    assert files == {"Ada?": "Ada_.md", "ada": "ada.md", "ada:": "ada_-2.md", "nul": "_nul.md"}
    text = (tmp_path / rows["Ada?"]["feedback"]).read_text()
    for part in ("Points: 5 of 7.5", "**wrong** in run 2", "--faults crash --runs 1 --seed 2"):
        assert part in text
    assert "    KeyError: ```" in text


def test_a_tokenizer_error_is_explained_even_if_every_fault_test_passed(tmp_path: Path) -> None:
    store = Store(tmp_path, replace(SETTINGS, faults=("crash",), runs=1))
    record = store.record(Submission("ada"))
    words = RunVerdict("wrong", 0, {}, "It splits on any whitespace.")
    store.add(replace(run("ada", "crash", 1), words=words))
    assert gradebook.cause(record) == "words: It splits on any whitespace."
    assert "## words: wrong\n\nReason: It splits on any whitespace." in feedback(record, {})


def test_the_feedback_includes_the_injected_faults(tmp_path: Path) -> None:
    store = Store(tmp_path, SETTINGS)
    record = store.record(Submission("ada"))
    outcome = Outcome("", 1, broken=["0.5 s: worker 12 killed"])
    store.add(replace(run("ada", "crash", 1, "wrong"), outcome=outcome))
    assert "\n- 0.5 s: worker 12 killed\n" in feedback(record, {})


class Terminal(Listener):
    is_person = True

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[str] = []

    def say(self, text: str) -> None:
        self.lines += text.splitlines()


@pytest.mark.parametrize(
    ("results", "heading"),
    [
        (["unknown"], "unknown in run 1, 1 skipped"),
        (["correct", "unknown"], "unknown in run 2, 1 correct"),
        (["unknown", "wrong"], "0 of 2 runs correct, 1 unknown"),
        (["wrong"], "0 of 1 run correct, 1 skipped"),
        (["correct", "correct"], "2 of 2 runs correct"),
    ],
)
def test_the_heading_of_a_test_tells_unknown_runs_from_wrong_ones(
    tmp_path: Path, results: list[Result], heading: str
) -> None:
    store = Store(tmp_path, SETTINGS)
    record = store.record(Submission("ada"))
    for number, result in enumerate(results, start=1):
        store.add(run("ada", "crash", number, result))

    terminal = Terminal()
    Progress(terminal, {}, as_csv=False).add(record.runs[-1], record)

    assert terminal.lines[0].startswith(f"ada (crash): {heading} (max")


def test_the_feedback_does_not_call_an_unknown_run_wrong(tmp_path: Path) -> None:
    store = Store(tmp_path, replace(SETTINGS, all_runs=True))
    record = store.record(Submission("ada"))
    store.add(run("ada", "crash", 1, "unknown"))
    store.add(run("ada", "crash", 2, "wrong"))

    text = feedback(record, {})

    assert "**wrong** in run 2\n" in text
    assert "## crash: wrong in run 2" in text


def test_the_table_for_lab_5_fits_in_80_columns(tmp_path: Path) -> None:
    tests = names_for_lab(5)
    store = Store(tmp_path, replace(SETTINGS, faults=tests, runs=1))
    record = store.record(Submission("submission_123456789"))
    for test in (*tests, "words"):
        store.add(run(record.submission, test, 1, "wrong" if test == "killed" else "correct"))

    progress = Progress(Listener(), {"healthy": 5}, as_csv=False)
    progress.begin([record])
    console = Console(width=80)
    with console.capture() as capture:
        console.print(*progress.end([], []).text)

    last_line = capture.get().splitlines()[-1]
    assert last_line.split() == ["submission_123456789", "wrong", "wrong:", "killed", "5"]


def test_a_common_failure_is_reported_if_most_submissions_raise_the_same_exception(
    tmp_path: Path,
) -> None:
    store = Store(tmp_path, SETTINGS)
    records = [store.record(Submission(name)) for name in "abcde"]
    for line, name in enumerate("abc"):
        assert not common_failure(records)
        traceback = f'Traceback:\n  File "worker.py", line {line}\nKeyError: {line}'
        store.add(
            replace(run(name, "none", 1, "wrong"), outcome=Outcome("", 1, traceback=traceback))
        )
    assert common_failure(records).startswith("3 of 5 submissions")
    assert "KeyError" in common_failure(records)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("crahs = 5", "Unknown fault 'crahs'.* none, crash"),
        ("redis = 5", "redis .*not being tested.*--faults none,crash,redis"),
        ("crash = '5'", "crash must be .*number.*'5'"),
        ("crash 5", "line 1"),
        ("", "not assign any points"),
    ],
)
def test_an_invalid_points_file_is_refused(tmp_path: Path, text: str, message: str) -> None:
    (tmp_path / "points.toml").write_text(text)
    with pytest.raises(UsageError, match=message):
        read_points(str(tmp_path / "points.toml"), SETTINGS)


@needs_root
def test_the_page_of_a_failing_schedule_keeps_its_owner_until_it_is_obsolete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = Store(tmp_path, replace(SETTINGS, faults=("search",), runs=1))
    store.record(Submission("ada", digest="1"))
    store.add(run("ada", "search", 1))
    (tmp_path / "feedback").mkdir()
    page = share(tmp_path / "feedback/ada.search.html")

    with monkeypatch.context() as patches:
        patches.setattr(trace, "failure", lambda _: {"steps": [], "schedule": "crash"})
        gradebook.write_grades(tmp_path, store.shown(), {}, print)
    assert "crash" in page.read_text()
    assert access(page) == SHARED

    gradebook.write_grades(tmp_path, store.shown(), {}, print)
    assert not page.exists()


def test_edited_files_stay_until_they_are_out_of_date_and_are_then_copied(tmp_path: Path) -> None:
    store = Store(tmp_path, SETTINGS)
    warnings = []

    def grade(name, digest="1"):
        store.record(Submission(name, digest=digest))
        store.add(run(name, "none", 1, "correct" if digest == "1" else "wrong"))
        gradebook.write_grades(tmp_path, store.shown(), {}, warnings.append)

    grade("ada")
    grade("bob")
    assert not (tmp_path / "edited").exists()

    grades, adas_feedback = tmp_path / GRADES, tmp_path / "feedback/ada.md"
    from_spreadsheet = "submission;result\r\nada;très bien\r\n".encode("cp1252")
    grades.write_bytes(from_spreadsheet)
    grades.chmod(0o600)
    adas_feedback.write_text("See me.")
    gradebook.write_grades(tmp_path, store.shown(), {}, warnings.append)
    assert (grades.read_bytes(), warnings) == (from_spreadsheet, [])

    grade("eve")
    copy = tmp_path / "edited/grades-1.csv"
    assert (copy.read_bytes(), copy.stat().st_mode & 0o777) == (from_spreadsheet, 0o600)
    assert [str(copy) in warning for warning in warnings] == [True]
    assert b"eve" in grades.read_bytes()
    assert adas_feedback.read_text() == "See me."

    grades.write_text("edited again")
    grade("ada", digest="2")
    assert (tmp_path / "edited/feedback/ada-1.md").read_text() == "See me."
    assert (tmp_path / "edited/grades-2.csv").read_text() == "edited again"
    assert copy.read_bytes() == from_spreadsheet


def test_runs_without_a_sandbox_never_count_as_runs_with_one(tmp_path: Path) -> None:
    ada = Submission("ada", digest="1")
    store = Store(tmp_path, replace(SETTINGS, no_sandbox=True))
    record = store.record(ada)
    store.add(run("ada", "none", 1, "wrong"))
    assert "--timeout 60 --no-sandbox" in feedback(record, {})
    del store

    assert Store(tmp_path, SETTINGS).record(ada).runs == []


def test_tests_that_need_real_hosts_are_listed_as_not_run(tmp_path: Path) -> None:
    settings = replace(SETTINGS, faults=("partition", "killed"), no_sandbox=True)
    store = Store(tmp_path, settings)
    record = store.record(Submission("ada", digest="1"))
    store.add(run("ada", "killed", 1))
    points = {"words": 1, "partition": 2, "killed": 4}

    (row,) = gradebook.grade_rows([record], points)
    assert record.results == {"words": "not run", "partition": "not run", "killed": "correct"}
    assert (row["result"], row["points"]) == ("not run", "4 + ?")
    assert "require the sandbox" in row["cause"]
    assert "**not run**, ? of 2 points" in feedback(record, points)

    results = gradescope.results_of(record, points)
    partition = results["tests"][1]
    assert "may rise by up to 3" in results["output"]
    assert partition["name"] == "partition: not run (needs review)"
    assert "require the sandbox" in partition["output"]
    assert "score" not in partition

    progress = Progress(Listener(), points, as_csv=False)
    progress.begin([record])
    assert progress.end([row], []).unknown == "ada: not run."


@pytest.mark.parametrize(
    ("cores", "gigabytes", "jobs"), [(0.5, 0.75, 1), (2.5, 64, 2), (64, 3, 3), (8, 16, 8)]
)
def test_the_default_number_of_jobs_follows_the_containers_limits(
    monkeypatch: pytest.MonkeyPatch, cores: float, gigabytes: float, jobs: int
) -> None:
    monkeypatch.setattr(own_limits, "cores", lambda: cores)
    monkeypatch.setattr(own_limits, "memory", lambda: int(gigabytes * 2**30))
    assert default_jobs() == jobs
