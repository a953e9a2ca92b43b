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


def run_pytest(folder: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "pytest", "--strict-markers"],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(CHECKOUT)},
        capture_output=True,
        text=True,
        check=False,
    )


def test_each_test_gets_a_sound_cluster(tmp_path: Path) -> None:
    """Given a test that leaves a fault, one that fails, and one during which pytest is ended.
    Expect each to begin anew, the failure's report to tell of its faults and programs alone, and
    nothing to stay."""
    require_root()
    name = unique_name()
    (tmp_path / "own.toml").write_text(INVENTORY.format(name=name))
    (tmp_path / "test_own.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\nfaultline_inventory = own.toml\n")
    done = run_pytest(tmp_path)
    assert done.returncode == pytest.ExitCode.INTERRUPTED, done.stdout + done.stderr
    assert "1 failed, 1 passed" in done.stdout
    report = done.stdout.partition("faults during the test")[2]
    assert re.search(r"\n\d\.\d+ s  h1 node: killed by SIGKILL\n", report), done.stdout
    assert re.search(r"\n\d\.\d+ s  h1: no packets from h2, until \d", report), done.stdout
    assert "SIGSTOP" not in report
    assert re.search(r"log of node on h2 -+\nh2 begins\n[-=]", report), done.stdout
    assert not Path("/var/lib/faultline", name).exists()


STORE = """
[cluster]
name = "{name}"
counting = false
hosts = 2
[[programs]]
name = "redis"
command = "redis-server --protected-mode no"
ready = "tcp:6379"
"""
THIN = """
import os, signal, time
import faultline, pytest, redis

store = pytest.mark.faultline_inventory("../store.toml")

def use(cluster, history, host):
    client = redis.Redis(cluster.addresses[host], retry=None)
    with history.write(host, "a"):
        client.set("x", "a")
    with history.read(host) as read:
        read.value = client.get("x")

@store
def test_faults_come_too_late(faultline_cluster):
    history = faultline.History()
    with faultline_cluster.inside("h1"):
        use(faultline_cluster, history, "h1")
    assert history.judge()
    faultline_cluster.kill(host="h1")
    assert "unknown: the first fault started after the last operation" in repr(history.judge())

@store
def test_inside_is_forgotten(faultline_cluster):
    history = faultline.History(no_answer=redis.RedisError)
    with history.write("h1", "b"):
        redis.Redis(faultline_cluster.addresses["h2"], retry=None).set("x", "b")
    with faultline_cluster.inside("h1"):
        use(faultline_cluster, history, "h1")
    assert "unknown: h2 (198.18.0.2) is only reachable" in repr(history.judge())

@store
def test_a_program_dies(faultline_cluster):
    began = time.time()
    with faultline_cluster.inside("h2"):
        pid = redis.Redis(faultline_cluster.addresses["h2"]).info()["process_id"]
    os.kill(pid, signal.SIGKILL)
    while all(one["at"] < began for one in faultline_cluster.faults()["exits"]):
        assert time.time() < began + 60

@store
def test_a_fault_vanishes(faultline_cluster):
    faultline_cluster.partition(isolate="h2", unmeasured=True, for_=600)
    faultline_cluster.connection("h2").run("iptables -w -F INPUT", in_stream=False)

def test_the_shipped_inventory(faultline_cluster):
    assert faultline_cluster.jobs()["jobs"] == []
"""


def test_markers_choose_inventories_and_nothing_passes_without_a_word(tmp_path: Path) -> None:
    """Given tests of a store, and one of the shipped inventory under the same name. Expect verdicts
    to know faults and refused connections, and a warning of the one exit that no fault caused."""
    require_root()
    name = unique_name()
    shipped = (CHECKOUT / "inventory.toml").read_text()
    (tmp_path / "inventory.toml").write_text(shipped.replace('"lab"', f'"{name}"'))
    (tmp_path / "store.toml").write_text(STORE.format(name=name))
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_thin.py").write_text(THIN)
    done = run_pytest(tmp_path)
    assert "= 5 passed" in done.stdout, done.stdout + done.stderr
    assert done.stdout.count("A fault ended early") == 1, done.stdout
    assert done.stdout.count("A program ended unexpectedly") == 1, done.stdout
    assert re.search(r"unexpectedly:\n +[\d.]+ s  h2 redis: killed by SIGKILL", done.stdout), (
        done.stdout
    )
    assert not Path("/var/lib/faultline", name).exists()
