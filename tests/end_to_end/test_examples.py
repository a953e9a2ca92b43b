"""The examples' own tests, as a user runs them, but on one cluster: to make one takes long."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.machine import require_root
from tests.netns import CHECKOUT, unique_name

pytestmark = [pytest.mark.cluster, pytest.mark.needs("etcd-server")]


def test_examples(tmp_path: Path) -> None:
    """Expect etcd to be linearizable, and kv to lose a write: its report begins with that write and
    the read that misses it."""
    require_root()
    for example in ("kv", "etcd"):  # the pytest.ini of etcd stays
        shutil.copytree(CHECKOUT / "examples" / example, tmp_path, dirs_exist_ok=True)
    inventory = tmp_path / "etcd.toml"
    text = inventory.read_text().replace('name = "etcd"', f'name = "{unique_name()}"', 1)
    _, table, store = (tmp_path / "kv.toml").read_text().partition("[[programs]]")
    inventory.write_text(f"{text}\n{table}{store}")
    done = subprocess.run(
        [sys.executable, "-m", "pytest"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(CHECKOUT), "SECONDS": "6"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "FAILED test_kv" in done.stdout, done.stdout + done.stderr
    assert "= 1 failed, 1 passed" in done.stdout, done.stdout + done.stderr
    assert list(tmp_path.glob("runs/etcd-*/samples.csv"))
    sections = re.findall(r"\n-+ (.+?) -+(?=\n)", done.stdout)
    assert sections[:2] == [
        "verdict, with times since the test's begin",
        "faults since the test's begin",
    ]
    assert re.search(r" s  client_2 +write h3 99\n.* s  MainThread +read h3: None\n", done.stdout)
