"""The examples' own tests, as a user runs them."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.end_to_end.test_upgrade import tree_of
from tests.machine import require_disks, require_root
from tests.netns import CHECKOUT, unique_name

pytestmark = [pytest.mark.cluster, pytest.mark.needs("etcd-server", "postgresql")]
RELEASED = "0c88351"


def run_pytest(folder: Path) -> str:
    """Return what pytest prints in a folder."""
    done = subprocess.run(
        [sys.executable, "-m", "pytest"],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(CHECKOUT), "SECONDS": "6"},
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stdout + done.stderr


def run_example(example: str, folder: Path) -> str:
    """Return what pytest prints in a copy of an example, whose cluster has a name of its own."""
    shutil.copytree(CHECKOUT / "examples" / example, folder, dirs_exist_ok=True)
    inventory = folder / f"{example}.toml"
    inventory.write_text(inventory.read_text().replace(f'"{example}"', f'"{unique_name()}"', 1))
    printed = run_pytest(folder)
    assert "ended unexpectedly" not in printed, printed
    return printed


@pytest.mark.parametrize(
    ("example", "said"),
    [
        ("etcd", "= 1 passed in"),
        ("kv", " operations on x are not linearizable\n"),
        ("postgres", " operations on x are not linearizable\n"),
        ("sentinel", "\ninvalid: s lost"),
    ],
)
def test_an_example(example: str, said: str, tmp_path: Path) -> None:
    require_root()
    printed = run_example(example, tmp_path)
    assert said in printed, printed
    assert list(tmp_path.glob("runs/test_*/timeline.png"))


@pytest.mark.parametrize(
    ("example", "unsafe", "finding"),
    [
        ("counter", "test_merging_totals", "total ended at "),
        ("lock", "test_no_update_is_lost[unfenced]", "list lost "),
        ("queue", "test_no_job_is_lost[default]", "jobs lost "),
    ],
)
def test_only_the_unsafe_variant_fails(example, unsafe, finding, tmp_path):
    require_root()
    printed = run_example(example, tmp_path)
    assert f"FAILED test_{example}.py::{unsafe}" in printed, printed
    assert f"\ninvalid: {finding}" in printed, printed
    assert "= 1 failed, 1 passed" in printed, printed


def test_only_a_power_cut_finds_a_missing_fsync(tmp_path: Path) -> None:
    require_disks()
    printed = run_example("fsync", tmp_path)
    assert "FAILED test_fsync.py::test_power_cut_without_fsync" in printed, printed
    assert "= 1 failed, 2 passed" in printed, printed
    assert re.search(r"\ninvalid: s lost .*\n.* s  h1  add s 'h1-\d+'\n", printed), printed
    assert "bytes of 'programs/store/log'" in printed.partition("faults during the test")[2]
    (timeline,) = tmp_path.glob("runs/test_power_cut_without_fsync-*/timeline.html")
    assert "without power" in timeline.read_text()


def test_the_released_examples(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Given both on one cluster, as to make one takes long. Expect etcd to be linearizable, and kv
    to lose a write: its report begins with that write and the read that misses it."""
    require_root()
    tree = tree_of(RELEASED, tmp_path_factory.mktemp("released"))
    for example in ("kv", "etcd"):  # the pytest.ini of etcd stays
        shutil.copytree(tree / "examples" / example, tmp_path, dirs_exist_ok=True)
    inventory = tmp_path / "etcd.toml"
    text = inventory.read_text().replace('name = "etcd"', f'name = "{unique_name()}"', 1)
    _, table, store = (tmp_path / "kv.toml").read_text().partition("[[programs]]")
    inventory.write_text(f"{text}\n{table}{store}")
    printed = run_pytest(tmp_path)
    assert "FAILED test_kv" in printed, printed
    assert "= 1 failed, 1 passed" in printed, printed
    assert list(tmp_path.glob("runs/etcd-*/samples.csv"))
    sections = re.findall(r"\n-+ (.+?) -+(?=\n)", printed)
    assert sections[:2] == [
        "verdict (times are from the start of the test)",
        "faults during the test",
    ]
    assert re.search(r" s  client_2 +write h3 \d+\n.* s  MainThread +read h3: None\n", printed)
