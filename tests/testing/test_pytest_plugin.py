"""The `faultline_cluster` fixture. These tests check the output of one example pytest session."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.runner.machine import require_root
from tests.support.netns import CHECKOUT, unique_name
from tests.testing import user_pytest

pytestmark = pytest.mark.cluster

#: An inventory with one program. The program logs one line when it starts, and a second line if
#: its directory has not been emptied.
STORE = '''
[cluster]
name = "{name}"
counting = false
hosts = 2

[[programs]]
name = "redis"
command = """
sh -c 'echo {{host}} begins; test -e old && echo an old file; touch old;
  exec redis-server --protected-mode no --logfile redis.log'
"""
ready = "tcp:6379"
'''
#: The default inventory. It has the same cluster name as STORE, so the plugin must destroy the
#: STORE cluster before it provisions this one.
WORD_COUNT = """
[cluster]
name = "{name}"
hosts = 1

[workers]
per_host = 1
"""
TESTS = """
import os, pathlib, signal, time
import faultline, pytest, redis
from faultline.models import Queue

store = pytest.mark.faultline_inventory("../store.toml")

def write_and_read(cluster, history):
    with cluster.inside("h1"):
        client = redis.Redis(cluster.addresses["h1"], retry=None)
        with history.write("h1", "a"):
            client.set("x", "a")
        with history.read("h1") as read:
            read.value = client.get("x")

@store
def test_a_program_dies_and_a_fault_vanishes_and_a_pause_is_left(faultline_cluster):
    cluster, began = faultline_cluster, time.time()
    with cluster.inside("h2"):
        pid = redis.Redis(cluster.addresses["h2"]).info()["process_id"]
    os.kill(pid, signal.SIGKILL)
    while all(one["at"] < began for one in cluster.run("faults", timeout=240)["exits"]):
        assert time.time() < began + 120
    cluster.partition(isolate="h2", unmeasured=True, for_=600)
    cluster.connection("h2").run("iptables -w -F INPUT", in_stream=False)
    cluster.pause(host="h1", for_="10m")

@store
def test_fails(faultline_cluster):
    assert faultline_cluster.status()["faults"] == []
    faultline_cluster.kill(host="h1")
    with faultline_cluster.partition(isolate="h1", unmeasured=True):
        raise ZeroDivisionError

@store
def test_is_invalid(faultline_cluster):
    history = faultline.History()
    with history.write("x", "a"):
        faultline_cluster.kill(host="h2")
        faultline_cluster.wait_ready()
    with history.read("x") as read:
        read.value = None
    assert history.judge()

@store
def test_breaks_its_model(faultline_cluster):
    history = faultline.History()
    history.begin()
    with history.call("jobs", "put", "a"):
        faultline_cluster.kill(host="h2")
        faultline_cluster.wait_ready()
    with history.call("jobs", "get") as get:
        get.value = None
    assert history.judge(model=Queue)

@store
def test_verdicts_are_unknown(faultline_cluster):
    history = faultline.History()
    write_and_read(faultline_cluster, history)
    assert history.judge()
    faultline_cluster.kill(host="h2")
    print("late fault:", repr(history.judge()))

    faultline_cluster.wait_ready()
    history = faultline.History(no_answer=redis.RedisError)
    with history.write("h1", "b"):
        redis.Redis(faultline_cluster.addresses["h2"], retry=None).set("x", "b")
    write_and_read(faultline_cluster, history)
    print("outside the cluster:", repr(history.judge()))

def test_the_default_inventory_is_used_until_sigterm(faultline_cluster):
    assert faultline_cluster.jobs()["jobs"] == []
    os.kill(os.getpid(), signal.SIGTERM)
"""


@pytest.fixture(scope="module")
def name() -> str:
    return unique_name()


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("plugin")


@pytest.fixture(scope="module")
def session(folder: Path, name: str) -> subprocess.CompletedProcess:
    """The result of running the example tests. pytest finds the plugin without configuration."""
    require_root()
    (folder / "inventory.toml").write_text(WORD_COUNT.format(name=name))
    (folder / "store.toml").write_text(STORE.format(name=name))
    (folder / "tests").mkdir()
    (folder / "tests/test_store.py").write_text(TESTS)
    return subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "--strict-markers",
            "-rP",
            "--junitxml=junit.xml",
            "-p",
            user_pytest.__name__,
        ],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(CHECKOUT)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )


@pytest.fixture
def output(session: subprocess.CompletedProcess) -> str:
    print(session.stdout)
    return session.stdout


@pytest.fixture
def report(output: str) -> str:
    """The sections that the plugin added to the report of `test_fails`."""
    return output.partition("faults during the test")[2].partition("test_is_invalid")[0]


def test_each_test_starts_without_faults_or_old_files(output, report):
    assert "3 failed, 2 passed" in output
    assert "ZeroDivisionError" in output
    assert re.findall(r" s  h2-redis +(.*)", report) == ["h2 begins"]


def test_an_invalid_history_is_reported_as_one_list_on_the_clock_of_its_verdict(output):
    report = output.partition("_ test_is_invalid _")[2].partition("_ test_breaks_its_model _")[0]
    ended = re.search(r" 0.000 to (\S+) s  MainThread  write", report)[1]
    killed = re.search(r"\n(\S+) s  h2 redis: killed by SIGKILL", report)[1]
    rows = [
        rf">>> +0.000 s  client MainThread +write 'x' 'a' \(succeeded at {ended} s\)",
        rf"! +{killed} s  fault +h2 redis killed by SIGKILL",
        r" s  h2-redis +an old file",
        r">>> .* read 'x': None",
        r"logs are in \S+/runs/test_is_invalid-",
    ]
    assert re.search("(?s:.*)".join(rows), report)


def test_a_violation_of_a_model_is_saved_and_reported_like_any_other(output):
    report = output.partition("_ test_breaks_its_model _")[2].partition("the moment of failure")[2]
    rows = [
        r">>> +0.000 s  client MainThread +'jobs'.put\('a'\)",
        r"! +\d+\.\d+ s  fault +h2 redis killed by SIGKILL",
        r" s  h2-redis +an old file",
        r">>> .* 'jobs'.get\(\): None",
    ]
    assert re.search("(?s:.*)".join(rows), report)


def test_junit_xml_names_the_directory_of_the_run(output, folder):
    (run,) = folder.glob("runs/test_is_invalid-*")
    results = ElementTree.parse(folder / "junit.xml")
    assert str(run) in results.findtext(".//testcase[@name='test_is_invalid']/failure")
    assert "junit_family" not in output


def test_a_failure_report_lists_only_the_faults_of_the_failed_test(report):
    assert re.search(r"\n\d+\.\d+ s  h1 redis: killed by SIGKILL\n", report)
    assert re.search(r"\n\d+\.\d+ s  h1: no packets from h2, until \d", report)
    assert "SIGSTOP" not in report


def test_the_verdict_is_unknown_if_the_first_fault_starts_after_the_last_operation(output):
    assert re.search("late fault: .*unknown: the first fault started after the last", output)


def test_connecting_from_outside_the_cluster_makes_the_verdict_unknown(output):
    assert re.search(r"outside the cluster: .*unknown: h2 \(198.18.0.2\) is only reachable", output)


def test_the_plugin_warns_that_a_program_exited_only_if_no_fault_caused_the_exit(output):
    assert output.count("A program ended unexpectedly") == 1
    assert re.search(r"unexpectedly:\n +[\d.]+ s  h2 redis: killed by SIGKILL", output)


def test_the_plugin_warns_about_a_fault_that_ended_early(output):
    assert output.count("A fault ended early") == 1


@pytest.mark.usefixtures("output")
def test_sigterm_interrupts_the_session_and_destroys_the_cluster(session, name):
    assert session.returncode == pytest.ExitCode.INTERRUPTED
    assert not Path("/var/lib/faultline", name).exists()
