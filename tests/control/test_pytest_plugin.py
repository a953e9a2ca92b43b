"""The fixture `faultline_cluster`, as a user's tests get it."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.machine import require_root
from tests.netns import CHECKOUT, unique_name

pytestmark = pytest.mark.cluster
INVENTORY = """
[cluster]
name = "{name}"
counting = false
[[programs]]
name = "node"
command = "sh -c 'echo {{host}} begins; test -e old && echo an old file; touch old; exec sleep 600'"
[[hosts]]
name = "h1"
address = "198.18.0.1"
[[hosts]]
name = "h2"
address = "198.18.0.2"
"""
TESTS = """
import os, signal

def test_leaves_a_fault(faultline_cluster):
    faultline_cluster.pause(host="h2", for_="10m")

def test_fails(faultline_cluster):
    assert faultline_cluster.status()["faults"] == []
    faultline_cluster.kill(host="h1")
    with faultline_cluster.partition(isolate="h1", unmeasured=True):
        raise ZeroDivisionError

def test_is_ended(faultline_cluster):
    os.kill(os.getpid(), signal.SIGTERM)
"""


def test_each_test_gets_a_sound_cluster(tmp_path: Path) -> None:
    """Given a test that leaves a fault, one that fails, and one during which pytest is ended.
    Expect each to begin anew, the failure's report to tell of its faults and programs alone, and
    nothing to stay."""
    require_root()
    name = unique_name()
    (tmp_path / "own.toml").write_text(INVENTORY.format(name=name))
    (tmp_path / "test_own.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\nfaultline_inventory = own.toml\n")
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--strict-markers"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(CHECKOUT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == pytest.ExitCode.INTERRUPTED, done.stdout + done.stderr
    assert "1 failed, 1 passed" in done.stdout
    report = done.stdout.partition("faults since the test's begin")[2]
    assert re.search(r"\n\d\.\d+ s  h1 node: killed by SIGKILL\n", report), done.stdout
    assert re.search(r"\n\d\.\d+ s  h1: no packets from h2, until \d", report), done.stdout
    assert "SIGSTOP" not in report
    assert re.search(r"log of node on h2 -+\nh2 begins\n[-=]", report), done.stdout
    assert not Path("/var/lib/faultline", name).exists()
