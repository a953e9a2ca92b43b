"""Concurrent pytest processes never share a cluster, and clean up however they end."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from faultline.testing.conflicts import obstacle
from faultline.testing.locks import lock_path
from faultline.testing.reservation import Reservation
from provision.connect.hosts import Hosts
from provision.exclusive import PYTEST, exclusive_hosts
from tests.machine import require_root
from tests.netns import (
    CHECKOUT,
    TestCluster,
    netns_cluster,
    poll,
    ssh_cluster,
    unique_name,
    write_inventory,
)

pytestmark = pytest.mark.cluster
SECONDS = 400
EMPTY = "def test_nothing(faultline_cluster): pass"
ENDLESS = """
import pathlib, time

def test_endless(faultline_cluster):
    pathlib.Path("started").touch()
    time.sleep(900)
"""
PARALLEL = """
import json, os, pathlib, subprocess, sys
from unittest import mock
from tests.netns import poll

def test_parallel(faultline_cluster):
    name = faultline_cluster.status()["cluster"]
    with faultline_cluster.pause(process="worker-1", for_="20m"):
        pathlib.Path(f"{name}.cluster").touch()
        poll(lambda: len(list(pathlib.Path().glob("*.cluster"))) == 2, 300)
        command = [sys.executable, "-m", "faultline", "status", "--json"]
        printed = subprocess.run(command, stdout=subprocess.PIPE).stdout
        assert json.loads(printed)["cluster"] == name
        assert len(json.loads(printed)["faults"]) == 1
        with mock.patch.dict(os.environ, {"PATH": os.environ["PATH"]}, clear=True):
            assert faultline_cluster.run("status", codes=[1], timeout=300)["cluster"] == name
"""


def project(directory: Path, program: dict[str, str], **settings: Any) -> TestCluster:
    directory.mkdir(exist_ok=True)
    cluster = {"name": unique_name(), "counting": False, "hosts": 1} | settings
    document = {"cluster": cluster, "programs": [{"name": "worker"} | program]}
    return write_inventory(directory / "inventory.toml", document)


@contextmanager
def started(cluster: TestCluster, tests: str, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run pytest in the background, next to the cluster's inventory."""
    cluster.path.with_name("test_it.py").write_text(tests)
    with (
        cluster.path.with_name("output").open("w") as log,
        subprocess.Popen(
            [sys.executable, "-m", "pytest", *options],
            cwd=cluster.path.parent,
            env=os.environ
            | {"PYTHONPATH": str(CHECKOUT), "FAULTLINE_INVENTORY": cluster.path.name},
            stdout=log,
            stderr=log,
        ) as process,
    ):
        try:
            yield process
        finally:
            process.terminate()


def output(cluster: TestCluster) -> str:
    return cluster.path.with_name("output").read_text()


def leftovers(name: str) -> list[Path]:
    patterns = (lock_path(f"{name}.*"), Path("/var/lib/faultline", name))
    return [path for pattern in patterns for path in pattern.parent.glob(pattern.name)]


def test_each_xdist_worker_gets_its_own_cluster(tmp_path: Path) -> None:
    # Given a provisioned cluster, whose program is a file next to the inventory
    require_root()
    (tmp_path / "run.sh").write_text("exec sleep 900")
    cluster = project(tmp_path, {"name": "worker-1", "command": "sh run.sh"})
    try:
        cluster.fab("provision")
        # If two workers run a test at the same time
        with started(cluster, PARALLEL, "-n", "2", "--dist", "each") as process:
            assert process.wait(SECONDS) == 0, output(cluster)
        # Expect one to use that cluster and keep it, and the other to use a temporary copy
        (copy,) = {path.stem for path in tmp_path.glob("*.cluster")} - {cluster.name}
        assert not leftovers(copy)
        assert cluster.all_run("h1")
        # Expect the word count's options to be rejected, despite the program's name
        for words in (("kill", "--worker", "1"), ("crash-worker", "--at", "after-claim")):
            assert "counting = false" in cluster.fab(*words, code=2).stderr
        # If the program never becomes ready, expect every command to use and name the timeout
        cluster.edit(lambda document: document["cluster"].update(ready_seconds=1))
        cluster.edit(lambda document: document["programs"][0].update(ready="tcp:7000"))
        for command in ("provision", "restart", "wait-ready"):
            done = cluster.fab(command, code=1)
            assert "after 1 s" in done.stdout + done.stderr
            assert "ready_seconds" in done.stdout + done.stderr
    finally:
        cluster.fab("destroy", "--yes")


def test_a_run_waits_for_a_port_until_a_killed_run_is_cleaned_up(tmp_path: Path) -> None:
    # Given two checkouts with plain processes, and a program that listens on a shared address
    require_root()
    with closing(socket.socket()) as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        program = {
            "command": f"python3 -m http.server {port} --bind 127.0.0.1",
            "ready": f"run:bash -c ': </dev/tcp/127.0.0.1/{port}'",
        }
        first = project(tmp_path / "first", program, connection="loopback")
        second = project(tmp_path / "second", program, connection="loopback", name=first.name)
        with started(first, ENDLESS) as running:
            poll((tmp_path / "first/started").exists, SECONDS)
            with started(second, EMPTY) as waiting:
                # Expect the second run to wait
                poll(lambda: "Waiting for up to" in output(second), SECONDS)
                # If the first run is killed, expect the second to pass and nothing to remain
                running.kill()
                assert waiting.wait(SECONDS) == 0, output(second)
    assert not leftovers(first.name)


@pytest.mark.parametrize(
    ("command", "subnet", "reason"),
    [
        ("/usr/bin/node {data}/tmp/x ./var/y", "198.18.0.0/24", ""),
        ("node --dir=/tmp/{host}", "198.18.0.0/24", "worker uses the fixed path /tmp/{host}"),
        ("node", "127.9.0.0/24", "its addresses are fixed to 127.9.0.0/24"),
    ],
)
def test_fixed_paths_and_addresses_prevent_copies(
    tmp_path: Path, command: str, subnet: str, reason: str
) -> None:
    cluster = project(tmp_path, {"command": command}, connection="loopback", subnet=subnet)
    assert obstacle(cluster.inventory) == reason


def test_ssh_hosts_are_refused_while_another_controller_tests_them(tmp_path: Path) -> None:
    with (
        ssh_cluster(tmp_path, hosts=1) as cluster,
        Hosts(cluster.inventory) as hosts,
        exclusive_hosts(hosts, list(cluster.inventory.hosts), PYTEST),
        started(cluster, EMPTY) as process,
    ):
        assert process.wait(SECONDS) == 1
        assert f"h1: Another pytest process is using cluster {cluster.name}" in output(cluster)


def leave_data(cluster: TestCluster, host: str) -> Path:
    """Make a host look provisioned but stopped, and return its marker file."""
    cluster.folder(host).mkdir(parents=True)
    for folder in (cluster.folder(host).parent, cluster.folder(host)):
        (folder / ".faultline").touch()
    return cluster.folder(host) / ".faultline"


def test_ssh_hosts_are_destroyed_only_if_they_were_known_to_be_empty(tmp_path: Path) -> None:
    with (
        TemporaryDirectory(dir="/var/tmp") as elsewhere,
        ssh_cluster(tmp_path, hosts=2) as cluster,
        ExitStack() as session,
    ):
        # These hosts share the controller's disk, so give h2 a directory that only it would check.
        cluster.edit(lambda document: document["hosts"][1].update(data=elsewhere))
        original, messages = cluster.path.read_text(), list[str]()

        Reservation(session, cluster.path, messages.append)
        data = leave_data(cluster, "h2")
        session.close()
        assert not data.exists()

        keys = (known_hosts := tmp_path / "known_hosts").read_text()
        for known in (keys, keys.splitlines()[0]):  # without its key, h2 is unreachable
            leave_data(cluster, "h2")
            known_hosts.write_text(known)
            Reservation(session, cluster.path, messages.append)
            known_hosts.write_text(keys)
            session.close()
            assert data.exists()
            cluster.fab("destroy", "--yes")

        Reservation(session, cluster.path, messages.append)
        cluster.edit(lambda document: document["cluster"].update(name=unique_name()))
        data = leave_data(cluster, "h2")
        session.close()
        assert data.exists()
        assert "was not destroyed" in messages[0]
        cluster.path.write_text(original)


def test_a_temporary_cluster_does_not_take_over_an_existing_one(tmp_path: Path) -> None:
    with netns_cluster(tmp_path, hosts=1) as cluster:
        data = leave_data(cluster, "h1")
        command = [sys.executable, "-m", "faultline.chaos.cuts", "--only=1", "--name", cluster.name]
        done = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, check=False)
        assert (done.returncode, "already exists" in done.stderr) == (2, True)
        assert data.exists()


def test_logs_are_kept_when_setup_fails(tmp_path: Path) -> None:
    # Given a program that cannot start
    require_root()
    cluster = project(tmp_path, {"init": "seq 1001 1100", "command": "no-such-program"})
    with started(cluster, EMPTY) as process:
        assert process.wait(SECONDS) == 1
    # Expect the report to show the end of its log, and where to find the rest
    (log,) = cluster.inventory.runs.folder.glob("setup-*/h1-worker.log")
    assert "1001\n" in log.read_text()
    assert "The log of worker on h1:" in output(cluster)
    assert str(log.parent) in output(cluster)
    assert not leftovers(cluster.name)
