"""The examples' own tests, as a user runs them, but on one cluster: to make one takes long."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.end_to_end.test_upgrade import git, tree_of
from tests.machine import require_root
from tests.netns import CHECKOUT, unique_name

pytestmark = [pytest.mark.cluster, pytest.mark.needs("etcd-server")]
RELEASED = "0c88351"
#: The released examples must pass unchanged. While they are today's, one run shows both.
ARE_RELEASED = git("diff", "--quiet", RELEASED, "--", "examples").returncode == 0


@pytest.mark.parametrize("commit", [""] if ARE_RELEASED else ["", RELEASED])
def test_examples(commit: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Expect etcd to be linearizable, and kv to lose a write: its report begins with that write and
    the read that misses it."""
    require_root()
    tree = tree_of(commit, tmp_path_factory.mktemp("released")) if commit else CHECKOUT
    for example in ("kv", "etcd"):  # the pytest.ini of etcd stays
        shutil.copytree(tree / "examples" / example, tmp_path, dirs_exist_ok=True)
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
