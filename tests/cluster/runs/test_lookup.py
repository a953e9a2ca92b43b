"""Commands accept the path of a run, regardless of what is in the current directory."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

import faultline
from faultline.all_commands import COMMANDS
from faultline.cluster.runs.record_history import keep_history
from faultline.history.checker import judge
from faultline.history.operation import OK, Operation
from provision.inventory.inventory_file import load


def record(project: Path, value: int) -> Path:
    """Record a run in which a client writes 1 and reads ``value``. The run's name is fixed."""
    project.mkdir()
    inventory = project / "inventory.toml"
    inventory.write_text(f'[cluster]\nname = "lookup"\n[runs]\nfolder = "{project}/runs"\n')
    history = [
        Operation("a", "write", "x", 100, 101, OK, 1),
        Operation("a", "read", "x", 102, 103, OK, value),
    ]
    return keep_history(load(inventory), "test_lock-fenced-1.5", history, judge(history), {})


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A valid run in ../there. The current directory has an invalid run with the same name."""
    record(tmp_path / "here", 2)
    monkeypatch.chdir(tmp_path / "here")
    monkeypatch.delenv("FAULTLINE_INVENTORY", raising=False)
    return record(tmp_path / "there", 1)


def test_fab_check_accepts_the_path_of_a_run(run: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = faultline.Cluster()
    # A path takes precedence over the local run with the same name.
    for path in (run, f"../there/runs/{run.name}/", "../there/runs/latest"):
        assert cluster.check(run=path)["run"] == run.name
    assert cluster.run("check", "--run", run.name, codes=[1])["verdict"] == "invalid"
    for path in ("../typo/runs/latest", "../there/runs", f"{run}/run.json"):
        with pytest.raises(faultline.Error, match=f"{path} is not a run directory"):
            cluster.check(run=path)
    # A path works even if the local inventory is broken or missing.
    Path("inventory.toml").write_text("=")
    assert cluster.check(run=run)["run"] == run.name
    for directory, path in ((run.parent, run.name), (run.parent, "latest"), (run, ".")):
        monkeypatch.chdir(directory)
        assert cluster.check(run=path)["run"] == run.name


def test_a_copied_run_can_be_plotted_and_deleted(run: Path, tmp_path: Path) -> None:
    copy = shutil.copytree(run, tmp_path / run.name)
    (tmp_path / "latest").symlink_to("there")  # an unrelated link, which must survive
    # Draw in this process, because a new one would import Matplotlib again.
    timeline = COMMANDS["timeline"].reply(None, {"run": f"../{run.name}"}).answer
    assert timeline["png"] == str(copy / "timeline.png")
    faultline.Cluster().runs(delete=copy, yes=True)
    assert sorted(os.listdir(tmp_path)) == ["here", "latest", "there"]
    assert Path("runs", run.name).exists()
