"""The runs directory: finding and pruning runs, the `latest` link, and file ownership."""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pytest

from faultline.cluster.runs.run_folders import RUN, VERDICT, RunError, RunFolders
from tests.runner.machine import needs_root
from tests.support.ownership import SHARED, access, share
from tests.support.records import run_facts

NOBODY = 65534


@pytest.fixture
def runs(tmp_path: Path) -> RunFolders:
    return RunFolders(tmp_path / "runs")


def write(runs: RunFolders, name: str, start: float) -> Path:
    facts = run_facts(name=name, start=start)
    path = runs.write(name, {"samples.csv": "", RUN: json.dumps(facts)})
    runs.prune(path)
    return path


def test_a_run_reports_why_its_recording_is_incomplete(runs: RunFolders) -> None:
    facts = run_facts()
    runs.write("part", {RUN: json.dumps(facts | {"ended": False})})
    runs.write("whole", {RUN: json.dumps(facts | {"ended": True})})
    runs.write("part", {VERDICT: '{"verdict": "valid", "without": ["h3"]}'})
    assert runs.find("whole").unseen == []
    assert runs.find("part").unseen == ["recorded while still running", "h3 not verified"]


def test_runs_can_be_written_found_and_removed(runs: RunFolders) -> None:
    with pytest.raises(RunError, match="recorded by `fab start-job`"):
        runs.find("latest")
    for start, name in enumerate(("old", "new")):
        write(runs, name, start)
    assert [run.name for run in runs.all()] == ["new", "old"]
    assert runs.find("latest").name == "new"
    assert runs.find(f"{runs.path}/old/").name == "old"
    with pytest.raises(RunError, match='Did you mean "old"'):
        runs.find("odl")
    # Adding a verdict to an older run does not make it the latest.
    runs.write("old", {VERDICT: '{"verdict": "valid"}'})
    assert runs.find("old").verdict == "valid"
    assert runs.find("latest").name == "new"
    assert os.readlink(runs.path / "latest") == "new"
    # Removing a run moves the `latest` link to the previous run, or deletes it if none is left.
    runs.remove(runs.find("latest"))
    assert os.readlink(runs.path / "latest") == "old"
    runs.remove(runs.find("old"))
    assert not list(runs.path.iterdir())


def test_pruning_removes_only_the_oldest_runs(runs: RunFolders) -> None:
    """Pruning keeps unrelated folders, symlinks and the run that was just written."""
    for start in range(5):
        write(runs, f"run-{start}", start)
    for name, text in (("thesis", None), ("tracker", '{"epochs": 9}'), ("broken", "{")):
        (runs.path / name).mkdir()
        if text:
            (runs.path / name / RUN).write_text(text)
    elsewhere = write(RunFolders(runs.path.parent / "elsewhere"), "far", -1)
    (runs.path / "link").symlink_to(elsewhere)
    runs.prune(write(runs, "recorded-late", -5), keep=3)
    assert [run.name for run in runs.all()] == ["run-4", "run-3", "recorded-late"]
    runs.prune(runs.path / "recorded-late", keep=1)
    assert os.readlink(runs.path / "latest") == "recorded-late"
    assert {"thesis", "tracker", "broken", "link"} < set(os.listdir(runs.path))
    assert (elsewhere / RUN).exists()


def test_runs_are_not_pruned_if_they_are_invalid_or_belong_to_an_active_command(
    runs: RunFolders,
) -> None:
    for start, name in enumerate(("invalid", "old", "before")):
        write(runs, name, start)
    runs.write("invalid", {VERDICT: '{"verdict": "invalid"}'})
    # A command's runs are all kept, even if they exceed the limit. The next command prunes them.
    with runs.holding(keep=2):
        for start in (3, 4, 5):
            RunFolders(runs.path).prune(write(runs, str(start), start), keep=2)
    assert [run.name for run in runs.all()] == ["5", "4", "3", "before", "invalid"]
    runs.prune(write(runs, "next", 6), keep=2)
    assert [run.name for run in runs.all()] == ["next", "5", "invalid"]


def add_histories(path: Path, keep: int, offset: float) -> None:
    runs = RunFolders(path)
    facts = run_facts(name="test", kind="history")
    for second in range(15):
        runs.add(facts | {"start": second + offset}, {"samples.csv": ""}, keep)
        assert all(run.size >= 0 for run in runs.all())


@pytest.mark.parametrize("keep", [0, 2])
def test_several_processes_can_add_runs_to_one_directory_at_once(
    runs: RunFolders, keep: int
) -> None:
    # To provoke collisions, all four processes use one run name and almost equal start times.
    with ProcessPoolExecutor(4) as pool:
        for added in [pool.submit(add_histories, runs.path, keep, n / 4) for n in range(4)]:
            added.result()
    names = [run.name for run in runs.all()]
    assert os.readlink(runs.path / "latest") == names[0]
    assert set(os.listdir(runs.path)) == {"latest", *names}
    assert keep or len(names) == 60


@pytest.fixture
def public() -> Iterator[Path]:
    """A folder that every user can enter, unlike pytest's temporary folders."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as path:
        os.chmod(path, 0o755)
        yield Path(path)


@needs_root
def test_root_switches_to_the_directory_owner_before_saving_a_run(public: Path) -> None:
    """The directory's owner must not be able to redirect root's writes with a symlink."""
    home, own = public / "home", public / "root"
    home.mkdir()
    own.mkdir(mode=0o755)
    os.chown(home, NOBODY, NOBODY)
    path = write(RunFolders(home / "runs"), "one", 0)
    assert {file.stat().st_uid for file in (path, path.parent, path / RUN)} == {NOBODY}
    assert (os.geteuid(), os.getegid()) == (0, 0)
    (home / "bad").symlink_to(own)
    with pytest.raises(RunError, match="Permission denied"):
        write(RunFolders(home / "bad"), "two", 0)
    assert not list(own.iterdir())
    assert os.geteuid() == 0


@needs_root
def test_a_run_is_hidden_from_other_users_of_the_directory(public: Path) -> None:
    path = write(RunFolders(public), "one", 0)
    assert path.stat().st_mode & 0o777 == 0o700

    os.chown(public, NOBODY, NOBODY)
    assert RunFolders(public).all() == []


@needs_root
def test_a_file_keeps_its_owner_when_root_rewrites_it_in_a_users_run(public: Path) -> None:
    os.chown(public, NOBODY, NOBODY)
    runs = RunFolders(public / "runs")
    verdict = share(write(runs, "one", 0) / VERDICT)
    runs.write("one", {VERDICT: "new"})
    assert (verdict.read_text(), access(verdict)) == ("new", SHARED)
