"""Faults from the inventory, and restarts, through the commands and the fixture that users have."""

import json
import os
import subprocess
import time
from contextlib import contextmanager

import pytest

import faultline
from faultline.testing.chaos.scenario import Scenario, Step
from faultline.testing.chaos.swarm import Swarm
from tests.provision.support import run_only
from tests.support.netns import CHECKOUT, netns_cluster, poll, ssh_cluster
from tests.testing.user_pytest import PYTEST_COMMAND

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("custom-faults")]

NODE = {
    "name": "node",
    "command": "redis-server --protected-mode no --port 7000 --save ''",
    "ready": "tcp:7000",
    "environment": {"TOKEN": "s3cret"},
}
FAULTS = [
    {"name": "mark", "inject": "sh mark.sh on {host} {seed}", "heal": "sh mark.sh off {seed}"},
    {"name": "down", "inject": "true", "heal": "true", "stop": "until-healed"},
    {"name": "fails", "inject": "sh -c 'echo no quorum; exit 3'"},
    {"name": "typo", "inject": "touch injected", "heal": "no-such-program"},
    {"name": "stuck", "inject": "true", "heal": "sh -c 'echo still broken; exit 1'"},
    {"name": "quit", "inject": "redis-cli -p 7000 shutdown nosave"},
    {"name": "drain", "inject": "redis-cli -p 7000 shutdown nosave", "may_exit": True},
    {"name": "late", "inject": "true", "heal": "sleep 2"},
    {"name": "daemon", "inject": "sh -c 'env -i -C / setsid sleep 600 & echo $! >pid'"},
    {"name": "wipe", "inject": "sh -c 'rm -r ./*'", "heal": "sh mark.sh wiped"},
    {"name": "empty", "inject": "truncate -s 0 mark.sh", "heal": "sh mark.sh emptied"},
    {"name": "deny", "inject": "chmod 0 mark.sh {data}", "heal": "sh mark.sh denied"},
]
MARK = 'echo "$* $TOKEN $(id -u) $PWD" >>marks && echo marked >/dev/stderr'
CLIENT = """
import redis

def client(history, host):
    store = redis.Redis(host.addresses["h1"], 7000, retry=None)
    for value in history.values():
        with history.write("x", value):
            store.set("x", value)
        with history.read("x") as read:
            read.value = store.get("x")
"""
TESTS = """
def test_leaves_a_fault_that_cannot_be_healed(faultline_cluster):
    faultline_cluster.inject("stuck")

def test_report(faultline_cluster):
    faultline_cluster.restart(host="h2", empty=True)
    with faultline_cluster.inject("down", host="h1"):
        pass
    faultline_cluster.inject("fails")
"""


@contextmanager
def provisioned(new_cluster, folder, hosts):
    (folder / "mark.sh").write_text(MARK)
    with new_cluster(folder, hosts, faults=FAULTS, programs=[NODE]) as cluster:
        run_only(cluster, NODE)
        cluster.fab("provision")
        yield cluster


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with provisioned(netns_cluster, tmp_path_factory.mktemp("custom"), 2) as cluster:
        yield cluster


@pytest.fixture
def hosts(shared):
    yield shared
    shared.call("heal", "--all", "--force")
    shared.call("wait-ready")


@pytest.fixture
def over_ssh(tmp_path):
    with provisioned(ssh_cluster, tmp_path, 1) as cluster:
        yield cluster
        cluster.call("inject", "stuck")  # `destroy` must work anyway


def search(hosts, **options):
    exec(CLIENT, names := {})
    return faultline.Cluster(hosts.path).chaos(
        clients=names["client"], rate=10, no_answer=names["redis"].RedisError, **options
    )


@pytest.fixture(autouse=True)
def no_probation(monkeypatch):
    monkeypatch.setattr("faultline.testing.chaos.scenario_runner._last_restart", lambda *_: -1e9)


@pytest.mark.needs("openssh-client", "openssh-server")
@pytest.mark.parametrize("fixture", ["hosts", "over_ssh"])
def test_the_commands_run_as_the_program_and_the_host_heals_the_fault(fixture, request):
    cluster = request.getfixturevalue(fixture)
    cluster.fab("inject", "mark", "--seed", "7", "--for", "0.1")
    poll(lambda: not cluster.call("status")["faults"])

    done = cluster.call("exec", "--process", "node", "id -u; echo {data}; cat marks")
    uid, data, *marks = done["output"].splitlines()
    assert uid != "0"
    assert marks == [f"on h1 7 s3cret {uid} {data}", f"off 7 s3cret {uid} {data}"]
    assert cluster.call("exec", "--process", "node", "exit 5", code=5)["exit_code"] == 5

    cluster.call("inject", "daemon")  # a one-off fault ends at once
    cluster.call("exec", "--process", "node", "test -s pid && test ! -e /proc/$(cat pid)")


def test_a_fault_that_cannot_run_is_refused_before_it_starts(hosts):
    assert "no-such-program was not found" in hosts.fab("inject", "typo", code=1).stderr
    assert not (hosts.folder("h1") / "programs/node/injected").exists()

    script = hosts.path.with_name("mark.sh")
    try:
        script.write_text("exit 3")
        assert "current mark.sh. Run `fab provision`" in hosts.fab("inject", "mark", code=1).stderr
    finally:
        script.write_text(MARK)
    assert not hosts.call("status")["faults"]


@pytest.mark.parametrize(
    ("name", "mark"), [("wipe", "wiped"), ("empty", "emptied"), ("deny", "denied")]
)
def test_a_fault_that_makes_its_own_script_unusable_can_be_healed(hosts, name, mark):
    hosts.call("inject", name, "--host", "h2")
    hosts.call("inject", name, "--off")
    assert mark in (hosts.folder("h2") / "programs/node/marks").read_text()


def test_a_stopped_program_needs_its_own_fault_to_be_healed(hosts):
    (fault,) = hosts.call("inject", "down", "--host", "h2")["faults"]
    assert f"fab heal --only {fault['id']}" in hosts.error("restart", "--empty")
    assert hosts.call("start")["healed"] == []
    assert "fab heal --all" in hosts.fab("heal").stdout
    assert "fab inject down --off" in hosts.error("heal", "--only", "down")
    assert hosts.call("inject", "down", "--off")["healed"] == [fault["id"]]


def test_a_failed_heal_is_shown_and_does_not_block_provisioning(hosts):
    hosts.call("inject", "stuck", "--for", "0.1")
    poll(lambda: "heal_error" in hosts.call("status")["faults"][0])
    assert "could not be healed" in hosts.fab("status").stdout
    assert "still broken" in hosts.fab("heal", "--all", code=1).stderr
    hosts.fab("provision")

    (abandoned,) = hosts.call("heal", "--all", "--force")["abandoned"]
    assert "still broken" in abandoned["reason"]


def test_an_exit_during_a_fault_is_only_expected_if_the_fault_says_so(hosts):
    hosts.call("inject", "drain", "--host", "h2")
    hosts.call("inject", "quit", "--host", "h1")
    for host in ("h1", "h2"):
        poll((hosts.folder(host) / "run/exits.history").exists)
    poll(lambda: hosts.call("faults")["exits"])

    assert [ending["host"] for ending in hosts.call("faults")["exits"]] == ["h1"]
    assert "exited with status 0 (during the fault 'quit')" in hosts.fab("faults").stdout


def test_a_report_lists_the_tests_faults_but_not_the_fixtures_reset(hosts, tmp_path):
    (tmp_path / "pytest.ini").write_text(f"[pytest]\nfaultline_inventory = {hosts.path}\n")
    (tmp_path / "test_node.py").write_text(TESTS)
    started_at = time.time()
    environment = os.environ | {"PYTHONPATH": str(CHECKOUT)}
    report = subprocess.run(
        PYTEST_COMMAND, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    ).stdout

    assert "1 failed, 1 passed" in report
    _, _, faults = report.partition("faults during the test")
    assert "h2 node: restarted with an empty directory" in faults
    assert "h1 node: hit by 'down'" in faults
    assert "exit code 3: no quorum" in faults

    recorded = [fault for fault in hosts.call("faults")["faults"] if fault["began"] > started_at]
    assert [fault["host"] for fault in recorded if fault["fault"] == "restart"] == ["h2"]


def test_a_schedule_waits_for_a_slow_heal_before_the_next_custom_fault(hosts):
    schedule = [
        (0.1, "inject late --host h1 --for 0.1"),
        (0.3, "inject mark --host h2 --for 0.1"),
        (0.5, "restart --host h2"),
    ]
    verdict = search(hosts, schedule=schedule)
    assert verdict, str(verdict)

    (run,) = verdict.runs
    faults = json.loads((run / "run.json").read_text())["given"]["faults"]
    by_name = {fault["fault"]: fault for fault in faults}
    assert by_name.keys() == {"late", "mark", "restart"}
    assert by_name["late"]["ended"] <= by_name["mark"]["began"]
    assert "--seed" in (run / "scenario.toml").read_text()


@pytest.mark.parametrize(("name", "output"), [("fails", "no quorum"), ("stuck", "still broken")])
def test_a_run_with_a_failed_command_is_unknown(hosts, monkeypatch, name, output):
    monkeypatch.setattr("faultline.testing.chaos.aftermath.HEAL_TRIES", 1)
    verdict = search(hosts, schedule=[(0.1, f"inject {name} --host h2")])
    assert verdict.verdict == "unknown"
    assert output in verdict.reason


def test_a_search_is_unknown_if_a_named_fault_failed_every_time(hosts, monkeypatch):
    steps = [Step(1, "restart --host h2"), Step(2.1, "inject fails --host h2")]
    monkeypatch.setattr(Swarm, "draw", lambda *_: Scenario.of(steps))
    verdict = search(hosts, faults=["restart", "fails"], seed=1)
    assert repr(verdict).startswith("unknown: 'fails' never took effect")
    assert "no quorum" in verdict.reason
