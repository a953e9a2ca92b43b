"""The sandboxes, the search and a student's own cluster give a solution the same answer.

To keep these tests short, each solution relies on several parts of the contract at once.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from faultline.course.grader.course_environment import prepare, with_greenlet
from faultline.course.grader.input_data import Data
from faultline.course.solution.tweets import make_data
from faultline_common.reporting.result import Listener
from tests.course.grader.planted import (
    NO_FUNCTION_LOAD,
    NO_PANDAS,
    OLDER_LAYOUT,
    REFERENCE,
    copy_with_edits,
    grade,
)
from tests.runner.large import large
from tests.runner.machine import require_root
from tests.support.netns import unique_name, write_inventory

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap")]

#: Edits that make the workers wait until the client has called checkpoint().
NEEDS_CHECKPOINTS = (
    ("mrds.py", "self.rds.bgsave()", "self.rds.setnx('saving', 1); self.rds.bgsave()"),
    (
        "worker.py",
        "item = rds.read(self.name)",
        "item = rds.read(self.name) if rds.rds.exists('saving') else None",
    ),
)


def written_on_windows(folder: Path) -> Path:
    """The older layout, with capitalized names and a library in UTF-16 that it reads as UTF-8."""
    other_key = ("constants.py", 'b"count"', 'b"totals"')
    second_set = ("mrds.py", "self.files = []", "self.files = []; self.rds.zadd('x', {'x': 1})")
    keeps_data = ("mrds.py", "self.rds.flushall()", "pass")
    edits = [*NO_PANDAS, *NEEDS_CHECKPOINTS, other_key, second_set, keeps_data]
    copy_with_edits(REFERENCE, folder, edits)
    for name in OLDER_LAYOUT:
        (folder / name).unlink()

    library = folder / "mylib.lua"
    library.write_text(library.read_text(), encoding="utf-16")
    for name in ("mylib.lua", "worker.py", "constants.py"):
        (folder / name).rename(folder / name.capitalize())
    return folder


def relies_on_the_client(folder: Path) -> Path:
    """It has no checkpoint.py, does not load its library, and reads config.json itself."""
    settings = "import json; config = json.load(open('config.json'))"
    edits = [
        *NO_PANDAS,
        *NEEDS_CHECKPOINTS,
        NO_FUNCTION_LOAD,
        ("config.json", '"files"', '"another-stream"'),
        ("mrds.py", "from config import config", settings),
    ]
    copy_with_edits(REFERENCE, folder, edits)
    (folder / "checkpoint.py").unlink()
    return folder


def names_its_hosts(folder: Path) -> Path:
    """A solution of lab 5 that identifies a file by its host's name and its number on that host."""
    host_name = "__import__('socket').gethostname()"
    edits = [
        *NO_PANDAS,
        ("mrds.py", 'f"{self.ips[0]}:{path}"', f"{host_name} + path"),
        ("worker.py", "rds.write(path,", "rds.write(rds.local.hget('numbers', path),"),
        ("stream.py", "self.local.xadd(IN, {FNAME: path})", ADD_WITH_NUMBER),
    ]
    return copy_with_edits(REFERENCE.parent / "lab5/reference", folder, edits)


ADD_WITH_NUMBER = """self.added = getattr(self, "added", 0) + 1
        self.local.hset("numbers", path, self.added)
        self.local.xadd(IN, {FNAME: path})"""
#: Each solution, with its lab and the test that runs it in that lab's sandbox.
SOLUTIONS = {
    written_on_windows: (2, "one-worker"),
    relies_on_the_client: (2, "one-worker"),
    names_its_hosts: (5, "healthy"),
}


@pytest.fixture(scope="module")
def environment():
    require_root()
    return with_greenlet(prepare(), Listener())


@pytest.fixture(scope="module")
def tweets() -> Iterator[str]:
    """A glob for some small files that every user can read."""
    with tempfile.TemporaryDirectory(prefix="faultline-", dir="/var/tmp") as folder:
        Path(folder).chmod(0o755)
        make_data(Path(folder), [5] * 36)
        yield f"{folder}/*.csv"


@pytest.mark.parametrize("write", SOLUTIONS)
def test_the_solution_is_correct_in_the_sandbox(write, environment, tweets, tmp_path):
    _, test = SOLUTIONS[write]
    folder = write(tmp_path / "solution")
    run = grade(folder, Data(tweets), test, 1, 120, environment=environment)
    assert run.verdict.result == "correct", f"{run.verdict}\n{run.outcome.output}"


@pytest.mark.parametrize("write", SOLUTIONS)
def test_the_solution_is_correct_in_the_search(write, environment, tweets, tmp_path):
    lab, _ = SOLUTIONS[write]
    schedule = "h1:add:a,h2:add:b" if lab == 5 else "h1w1"
    folder = write(tmp_path / "solution")
    run = grade(folder, Data(tweets), "search", 1, 120, environment=environment, replay=schedule)
    assert "This schedule passes" in run.verdict.cause, f"{run.verdict}\n{run.outcome.output}"


@pytest.mark.parametrize(
    ("write", "connection"),
    [
        (written_on_windows, "netns"),
        pytest.param(relies_on_the_client, "netns", marks=large),
        (names_its_hosts, "loopback"),
        pytest.param(names_its_hosts, "netns", marks=large),
    ],
)
def test_the_solution_is_correct_on_a_cluster(write, connection, tweets, tmp_path):
    require_root()
    lab, _ = SOLUTIONS[write]
    inventory = {
        "cluster": {"name": unique_name(), "connection": connection, "hosts": 2 if lab < 5 else 3},
        "workers": {"per_host": 1},
        "solution": {"lab": lab, "pip": ["redis==4.6.0"]},
    }
    cluster = write_inventory(write(tmp_path / "solution") / "inventory.toml", inventory)
    try:
        cluster.fab("provision")
        cluster.fab("start-job", "--input", tweets)
        assert cluster.call("verify")["verdict"] == "valid"
    finally:
        cluster.fab("destroy", "--yes")
