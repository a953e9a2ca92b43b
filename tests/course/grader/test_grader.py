"""The `fab grade` command: its output files, interruptions and options."""

from __future__ import annotations

import codecs
import csv
import io
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

import psutil
import pytest
import redis

from faultline.course.grader import grade_command
from faultline.course.grader.course_environment import prepare
from faultline.course.grader.grades.grade_store import Settings, Store
from faultline.course.grader.grading import Grader, grade_all
from faultline.course.grader.input_data import Data
from faultline.course.grader.submissions import Submission
from faultline.course.solution.tweets import make_data
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener
from tests.course.grader.planted import (
    NO_FUNCTION_LOAD,
    NO_PANDAS,
    REFERENCE,
    copy_with_edits,
    grade,
)
from tests.support import forked
from tests.support.netns import CHECKOUT, FAB, FAB_SECONDS, poll

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap")]


def command_line(folder: Path, *options: str) -> list[str]:
    """Return a `fab grade` command that writes to the folder "grades" next to ``folder``."""
    return [str(FAB), "grade", str(folder), f"--output={folder.parent}/grades", *options]


def fab_grade(folder: Path, *options: str, code: int) -> subprocess.CompletedProcess[str]:
    done = forked.run(command_line(folder, *options), CHECKOUT, FAB_SECONDS)
    assert done.returncode == code, done.stdout + done.stderr
    return done


def rows_by_submission(text: str) -> dict[str, dict[str, str]]:
    return {row["submission"]: row for row in csv.DictReader(io.StringIO(text))}


def test_grading_resumes_after_an_interruption(tweets, tmp_path):
    folder, output = tmp_path / "submissions", tmp_path / "grades"
    options = (f"--data={tweets}/00?.csv", "--runs=1", "--faults=one-worker", "--jobs=1", "--csv")
    # Alice's solution is correct, but it is in a subfolder and its Lua file is in Latin-1.
    library = copy_with_edits(REFERENCE, folder / "alice/lab", [NO_FUNCTION_LOAD]) / "mylib.lua"
    library.write_text(library.read_text() + "-- Für später\n", encoding="latin-1")
    # Robert's solution hangs, so the interruption always comes right after Alice's two runs.
    (folder / "robert").mkdir()
    (folder / "robert/worker.py").write_text("import signal; signal.pause()")
    runs = output / "runs.jsonl"
    with subprocess.Popen(command_line(folder, *options), cwd=CHECKOUT) as first:
        try:
            poll(lambda: runs.exists() and runs.read_text().count('"run"') == 2)
        finally:
            first.send_signal(signal.SIGINT)
    assert first.returncode == 130

    # Robert's next attempt reads the CSV files as plain text.
    shutil.rmtree(folder / "robert")
    as_text = ("worker.py", 'if not path.endswith(".csv"):', "if True:")
    copy_with_edits(REFERENCE, folder / "robert", [as_text, *NO_PANDAS])
    second = fab_grade(folder, *options, code=1)
    assert "Reusing 2 runs " in second.stderr
    assert runs.read_text().count('"run"') == 3

    rows = rows_by_submission((output / "grades.csv").read_text("utf-8-sig"))
    assert rows.keys() == rows_by_submission(second.stdout).keys() == {"alice", "robert"}
    assert rows["alice"]["cause"] == ""
    assert "pass --data" in rows["robert"]["cause"]
    for name, result, classmate in (("alice", "correct", "robert"), ("robert", "wrong", "alice")):
        assert rows[name]["one-worker"] == rows[name]["words"] == result
        feedback = (output / rows[name]["feedback"]).read_text()
        assert f"**{result}**" in feedback
        assert "redis-py 4.6.0" in feedback
        assert classmate not in feedback


def test_generated_tweets_are_the_default_input(environment, tmp_path, monkeypatch):
    monkeypatch.setattr(grade_command, "make_data", partial(make_data, tweets=1))
    submission = copy_with_edits(REFERENCE, tmp_path / "ada", NO_PANDAS)
    settings = Settings(("one-worker",), 1, 1, 120, keep_client=False, all_runs=False)
    monkeypatch.setattr(
        grade_command, "handle_hangup", lambda: None
    )  # leave pytest's signals alone
    options = grade_command.GradeOptions(str(submission), tmp_path / "grades", jobs=1)
    grade_command.grade(options, settings, Listener())
    rows = rows_by_submission((tmp_path / "grades/grades.csv").read_text("utf-8-sig"))
    assert rows["ada"]["result"] == "correct"


def test_an_interruption_kills_a_sandbox_that_is_still_starting(
    environment, ten_files, tmp_path, monkeypatch
):
    """If only bwrap were killed during setup, its child would survive and block `fab grade`."""
    os.mkfifo(tmp_path / "hold")
    wrapper = tmp_path / "bwrap"
    # The --block-fd option pauses bwrap's child before the sandbox is fully set up.
    wrapper.write_text(
        f'#!/bin/sh\nexec {shutil.which("bwrap")} --block-fd 9 "$@" 9<>{tmp_path}/hold\n'
    )
    wrapper.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    starting = []

    def find_sandbox():
        for process in psutil.Process().children():
            with suppress(psutil.NoSuchProcess):
                if process.name() == "bwrap":
                    starting.extend(process.children())
        return starting

    def interrupt(_):
        poll(find_sandbox)
        raise KeyboardInterrupt

    settings = Settings(("none",), 1, 1, 120, keep_client=False, all_runs=False)
    store = Store(tmp_path / "grades", settings)
    grader = Grader(settings, ten_files, environment)
    with pytest.raises(KeyboardInterrupt):
        grade_all([Submission("a", REFERENCE)], store, grader, 1, interrupt, print)
    poll(lambda: has_exited(starting[0]))


def has_exited(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


def test_the_grader_resets_ignored_signals_without_forking(
    environment, ten_files, tmp_path, tmp_path_factory, monkeypatch
):
    """A fork would stop OpenBLAS's threads, which can hang a NumPy call in another thread."""
    # Not every `env` has --default-signal. Ubuntu 25.10's does not.
    env = tmp_path_factory.mktemp("bin") / "env"
    env.write_text('#!/bin/sh\n[ "$1" != --default-signal ] && exec /usr/bin/env "$@"\n')
    env.chmod(0o755)
    monkeypatch.setenv("PATH", str(env.parent), prepend=":")

    client = "import signal; raise ValueError(signal.getsignal(signal.SIGHUP).name)"
    (tmp_path / "client.py").write_text(client)
    forks = []
    os.register_at_fork(before=lambda: forks.append(True))
    previous = signal.signal(signal.SIGHUP, signal.SIG_IGN)  # as under nohup
    try:
        run = grade(tmp_path, ten_files, "none", 1, 120, keep_client=True, environment=environment)
    finally:
        signal.signal(signal.SIGHUP, previous)
    assert "ValueError: SIG_DFL" in run.outcome.traceback
    assert not forks


@pytest.mark.parametrize("keep_client", [False, True], ids=["our-client", "its-client"])
def test_the_starter_fails_without_a_timeout_and_says_what_to_write(
    environment, ten_files, tmp_path, keep_client
):
    starter = copy_with_edits(REFERENCE.with_name("starter"), tmp_path / "starter", NO_PANDAS)
    shutil.copy(REFERENCE / "client.py", starter)  # this one does not notice that its workers died
    run = grade(starter, ten_files, "none", 1, 60, keep_client=keep_client, environment=environment)
    assert re.match(
        r"mrds.py, line \d+: NotImplementedError: Write MyRedis.read", run.verdict.cause
    )
    assert run.outcome.ended == "All workers exited while there were still files to count."


def test_the_printed_command_replays_the_failing_schedule(environment, tweets, tmp_path):
    edits = [*NO_PANDAS, ("mrds.py", "return accepted", "return True")]
    folder = copy_with_edits(REFERENCE.parent / "lab5/reference", tmp_path / "ada", edits)
    data = f"--data={tweets}/00?.csv"
    printed = fab_grade(folder, data, "--faults=search", code=1).stdout
    assert re.search(
        r"\d\. worker 1 on h1 +mrds.py:\d+ +HSET slots .* h2: the request is lost", printed
    )
    options = shlex.split(printed.partition("fab grade . ")[2].splitlines()[0])
    answer = json.loads(fab_grade(folder, *options, "--json", code=1).stdout)
    assert answer["runs"][0]["cause"] in printed
    assert answer["runs"][0]["search"]["covered"] == "Tried 1 schedule: 1 from --replay."
    assert "words" not in answer["submissions"][0]
    assert "HSET slots" in (tmp_path / "grades/feedback/ada.search.html").read_text()


def test_submissions_without_code_are_listed_as_not_graded(tmp_path):
    """One name looks like Rich markup and the other like a formula, so both must be escaped."""
    folder = tmp_path / "submissions"
    for name in ("[b]ada", "=zoe"):
        (folder / name).mkdir(parents=True)
        (folder / name / "report.pdf").touch()
    (tmp_path / "data.txt").write_text("one")
    printed = fab_grade(folder, f"--data={tmp_path}/*.txt", code=2).stdout
    assert re.search(r"\[b\]ada: not graded.*worker.py is missing.*\[b\]ada/report.pdf", printed)
    assert re.search(r"^\[b\]ada +not graded", printed, re.MULTILINE)
    grades = (tmp_path / "grades/grades.csv").read_bytes()
    assert grades.startswith(codecs.BOM_UTF8)
    assert list(rows_by_submission(grades.decode("utf-8-sig"))) == ["'=zoe", "[b]ada"]


def test_a_directory_without_a_solution_is_told_so_before_root_is_needed(tmp_path, monkeypatch):
    (tmp_path / "ada/results").mkdir(parents=True)
    (tmp_path / "ada/count.py").touch()
    monkeypatch.setattr(grade_command, "handle_hangup", lambda: None)
    monkeypatch.setattr(grade_command, "is_rootless", lambda: True)
    monkeypatch.setenv("PATH", "")  # so that bwrap and Redis are missing too

    options = grade_command.GradeOptions(str(tmp_path / "ada"), tmp_path / "grades")
    settings = Settings(("none",), 1, 1, 120, keep_client=False, all_runs=False)
    result = grade_command.grade(options, settings, Listener())

    (row,) = result.answer["submissions"]
    assert row["cause"].startswith("worker.py is missing")
    assert result.unknown == "ada: not graded."


def test_the_edited_files_alone_get_a_grade_for_gradescope(tweets, tmp_path):
    folder = tmp_path / "submission"
    (folder / "report").mkdir(parents=True)  # this must not be taken for another student
    (folder / "code").mkdir()
    for name in ("mrds.py", "mylib.lua"):
        shutil.copy(REFERENCE / name, folder / "code")
    points = tmp_path / "points.toml"
    points.write_text("one-worker = 5")
    results_file = tmp_path / "results.json"

    options = (f"--data={tweets}/00?.csv", "--runs=1", "--faults=one-worker")
    done = fab_grade(folder, *options, f"--points={points}", f"--gradescope={results_file}", code=0)

    assert "does not mention words" in done.stderr
    results = json.loads(results_file.read_text())
    assert results["score"] == 5
    assert "config.py and worker.py from the starter" in results["output"]
    assert "worker.py from the starter" in (tmp_path / "grades/feedback/submission.md").read_text()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ((), "does not exist"),
        (("--lab=6",), "one of 1, 2, 3, 4"),
        (("--faults=crash,killed",), "cannot combine the tests of lab 5"),
        (("--lab=5", "--keep-client"), "--keep-client cannot be used with lab 5"),
        (("--lab=2", "--faults=crash"), "--lab and --faults"),
        (("--lab=5", "--replay=h1w1"), "--replay needs a single test"),
        (("--faults=search", "--replay=h1w1,h4:save"), "'h4:save', which is not a step"),
        (("--points=POINTS",), "Unknown fault 'crahs'"),
        (("--gradescope=results.json",), "--gradescope needs --points"),
    ],
)
def test_invalid_arguments_are_reported_as_usage_errors(tmp_path, options, message):
    points = tmp_path / "points.toml"
    points.write_text("crahs = 5")
    options = [option.replace("POINTS", str(points)) for option in options]
    done = fab_grade(tmp_path / "missing", "--json", *options, code=2)
    assert message in json.loads(done.stdout)["error"]["message"]


def test_a_custom_python_interpreter_uses_its_installed_packages():
    assert f"redis-py {redis.__version__} and " in prepare(sys.executable).versions


@pytest.mark.parametrize(
    ("python", "requirements", "message"),
    [
        ("./missing", "", "Cannot find .*missing"),
        ("true", "", "Python 3.8 or later, got true"),
        ("", "missing.txt", "No such file"),
        ("", "invalid.txt", "Cannot install .*invalid.txt"),
    ],
)
def test_an_unusable_python_or_requirements_file_is_refused(
    python, requirements, message, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    Path("invalid.txt").write_text("no such = package")
    with pytest.raises(UsageError, match=message):
        prepare(python, requirements)


def test_a_data_glob_works_if_the_folder_name_contains_brackets(tmp_path, monkeypatch):
    for name, text in {"lab[2]/a": "a", "lab[2]/b": "b", "lab2/a": "wrong"}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path / "lab[2]")
    for data in (Data("*"), Data("{a,b}", tmp_path / "copies")):
        assert list(data.expected.values()) == [{"a": 1}, {"b": 1}]
        assert {path.name for path in data.folder.glob(data.pattern)} == set(data.expected)


@pytest.mark.parametrize("script", [["serial.py"], ["parallel.py", "2"]], ids=lambda s: s[0])
def test_each_lab_script_counts_the_words_in_nested_folders(tmp_path, script):
    (tmp_path / "b/c").mkdir(parents=True)
    (tmp_path / "a.txt").write_text("one two two\nthree")
    (tmp_path / "b/c/d.txt").write_text("three three four")
    command = [sys.executable, *script, f"{tmp_path}/**"]
    printed = subprocess.check_output(command, cwd=CHECKOUT / "labs", text=True)
    assert printed == "three: 3\ntwo: 2\nfour: 1\none: 1\n"
