"""`fab grade` on a folder of submissions: results, files, interruptions."""

from __future__ import annotations

import codecs
import csv
import io
import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest
import redis

from faultline.grader.environment import prepare
from faultline.grader.grades.batch import grade_all
from faultline.grader.grades.records import Store
from faultline.grader.grades.settings import Settings
from faultline.grader.grading import Data, grade
from faultline.grader.intake.submissions import Submission
from provision.reporting.exit_codes import UsageError
from tests.grader.planted import SECONDS, plant_all
from tests.netns import CHECKOUT, poll

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap")]


def started(folder: Path, *options: str) -> subprocess.Popen[str]:
    """`fab grade FOLDER`, whose output folder is beside it."""
    command = [CHECKOUT / ".venv/bin/fab", "grade", folder, f"--output={folder.parent}/grades"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return subprocess.Popen([*command, *options], cwd=CHECKOUT, text=True, **pipes)


def read_csv(text: str) -> list[dict[str, str]]:
    return list(csv.DictReader(io.StringIO(text)))


def test_a_folder_of_submissions(data: Data, tmp_path: Path) -> None:
    """Given submissions with one mistake each, and a command that is interrupted after a run. If it
    is typed again, expect it to continue, and each submission to have its row and its feedback."""
    folder, output = tmp_path / "given", tmp_path / "grades"
    expected = plant_all(folder)
    options = (f"--data={data.folder}/{data.pattern}", "--runs=1", "--faults=crash", "--csv")
    options += (f"--timeout={SECONDS}",)
    command = started(folder, *options)
    runs = output / "runs.jsonl"
    poll(lambda: runs.exists() and '"run"' in runs.read_text(), 120)
    command.send_signal(signal.SIGINT)
    _, messages = command.communicate()
    assert command.returncode == 130, messages

    command = started(folder, *options)
    printed, messages = command.communicate()
    assert command.returncode == 1, messages
    assert "Reusing " in messages
    assert runs.read_text().count('"run"') == len(expected)
    rows = {
        row["submission"]: row for row in read_csv((output / "grades.csv").read_text("utf-8-sig"))
    }
    assert rows.keys() == expected.keys() == {row["submission"] for row in read_csv(printed)}
    wrong = {}
    for name, right in expected.items():
        if right.fault == "crash":
            row = rows[name]
            is_right = (row["crash"], row["words"]) == (right.result, right.words)
            if not is_right or not re.search(right.cause, row["cause"]):
                wrong[name] = row
            feedback = (output / row["feedback"]).read_text()
            assert f"**{row['crash']}**" in feedback
            assert "redis-py 4.6.0" in feedback
            assert not [other for other in rows if other != name and other in feedback]
    assert not wrong


def test_an_interruption_while_a_host_starts(data: Data, tmp_path: Path) -> None:
    """Expect no host to outlive the command: it would wait for that host."""
    (tmp_path / "client.py").write_text("import signal; signal.pause()")
    settings = Settings(("none",), 1, 1, 120, keep_client=True, all_runs=False)
    store, environment = Store(tmp_path / "grades", settings), prepare()

    def interrupt(_: str) -> None:
        until = time.monotonic() + 60
        while set(psutil.Process().children()) <= before:  # `poll` would miss the moment
            assert time.monotonic() < until
        raise KeyboardInterrupt

    for _ in range(10):
        before = set(psutil.Process().children())
        with pytest.raises(KeyboardInterrupt):
            grade_all([Submission("a", tmp_path)], store, data, environment, 1, interrupt, print)
    left = ["pgrep", "-f", f"^bwrap .*{tmp_path}"]
    poll(lambda: subprocess.run(left, capture_output=True, check=False).returncode == 1)


def test_signals_are_reset_without_forking(data: Data, tmp_path: Path) -> None:
    """A fork stops OpenBLAS's threads, so a run that is being diagnosed would never finish."""
    client = "import signal; raise ValueError(signal.getsignal(signal.SIGHUP).name)"
    (tmp_path / "client.py").write_text(client)
    environment, forks = prepare(), []
    os.register_at_fork(before=lambda: forks.append(True))
    previous = signal.signal(signal.SIGHUP, signal.SIG_IGN)  # as under nohup
    try:
        run = grade(tmp_path, data, "none", 1, 120, keep_client=True, environment=environment)
    finally:
        signal.signal(signal.SIGHUP, previous)
    assert "ValueError: SIG_DFL" in run.outcome.traceback
    assert not forks


def test_nothing_to_grade(tmp_path: Path) -> None:
    """Given only submissions without a program. Expect a row for each, and exit code 2."""
    folder = tmp_path / "given"
    for name in ("[b]ada", "=zoe"):
        (folder / name).mkdir(parents=True)
        (folder / name / "report.pdf").touch()
    command = started(folder)
    printed, _ = command.communicate()
    assert command.returncode == 2
    assert re.search(r"\[b\]ada: not graded.*worker.py is missing.*\[b\]ada/report.pdf", printed)
    assert re.search(r"^\[b\]ada +not graded", printed, re.MULTILINE)
    grades = (tmp_path / "grades/grades.csv").read_bytes()
    assert grades.startswith(codecs.BOM_UTF8)
    rows = read_csv(grades.decode("utf-8-sig"))
    assert [row["submission"] for row in rows] == ["'=zoe", "[b]ada"]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ((), "does not exist"),
        (("--lab=5",), "one of 1, 2, 3, 4"),
        (("--lab=2", "--faults=crash"), "--lab and --faults"),
        (("--points=POINTS",), "Unknown fault 'crahs'"),
    ],
)
def test_wrong_usage(tmp_path: Path, options: tuple[str, ...], message: str) -> None:
    points = tmp_path / "points.toml"
    points.write_text("crahs = 5")
    command = started(
        tmp_path / "none", "--json", *(option.replace("POINTS", str(points)) for option in options)
    )
    printed, _ = command.communicate()
    assert command.returncode == 2
    assert message in json.loads(printed)["error"]["message"]


def test_a_custom_environment(tmp_path: Path) -> None:
    assert f"redis-py {redis.__version__} and " in prepare(sys.executable).versions
    (tmp_path / "wrong.txt").write_text("no such = package")
    for options, message in {
        (str(tmp_path / "none"), ""): "Cannot find .*none",
        ("true", ""): "Python 3.8 or later, got true",
        ("", str(tmp_path / "none")): "No such file",
        ("", str(tmp_path / "wrong.txt")): "Cannot install .*wrong.txt",
    }.items():
        with pytest.raises(UsageError, match=message):
            prepare(*options)


def test_data_as_typed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, text in {"lab[2]/a": "a", "lab[2]/b": "b", "lab2/a": "wrong"}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path / "lab[2]")
    for data in (Data("*"), Data("{a,b}", tmp_path / "copies")):
        assert list(data.expected.values()) == [{"a": 1}, {"b": 1}]
        assert {path.name for path in data.folder.glob(data.pattern)} == set(data.expected)


def test_serial_and_parallel_print_the_same(tmp_path: Path) -> None:
    (tmp_path / "a.txt").write_text("one two two\nthree")
    (tmp_path / "b.txt").write_text("three three four")
    for command in (["serial.py"], ["parallel.py", "2"]):
        program = [sys.executable, f"labs/{command[0]}", *command[1:], f"{tmp_path}/*"]
        printed = subprocess.check_output(program, cwd=CHECKOUT, text=True)
        assert printed == "three: 3\ntwo: 2\nfour: 1\none: 1\n"
