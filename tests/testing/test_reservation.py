"""Concurrent pytest processes never share a cluster, and each one cleans up however it exits."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psutil
import pytest

import faultline
from faultline.testing.reservation import Reservation, obstacle_to_copying
from faultline.testing.reservation_lock import lock_path, try_lock
from faultline.testing.session_cluster import Clusters
from faultline_common.reporting.exit_codes import CommandError
from provision.clusters.exclusive import PYTEST, exclusive_hosts
from provision.connect.hosts import Hosts
from tests.cluster.faults.commands import run
from tests.runner.machine import require_root
from tests.support import forked
from tests.support.environments import preinstall
from tests.support.netns import (
    CHECKOUT,
    TestCluster,
    poll,
    ssh_cluster,
    unique_name,
    write_inventory,
)
from tests.testing.user_pytest import PYTEST_COMMAND

pytestmark = pytest.mark.cluster
SECONDS = 400
ENDLESS = """
import pathlib, time

def test_endless(faultline_cluster):
    pathlib.Path("started").touch()
    time.sleep(900)
"""
PARALLEL = """
import json, os, pathlib, subprocess, sys
from unittest import mock
from tests.support.netns import poll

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
    """Write the inventory of a user's project with one host and one program."""
    directory.mkdir(exist_ok=True)
    cluster = {"name": unique_name(), "counting": False, "hosts": 1} | settings
    document = {"cluster": cluster, "programs": [{"name": "worker"} | program]}
    return write_inventory(directory / "inventory.toml", document)


@contextmanager
def started(cluster: TestCluster, tests: str, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run pytest in the background, in the directory that holds the cluster's inventory."""
    cluster.path.with_name("test_it.py").write_text(tests)
    with (
        cluster.path.with_name("output").open("w") as log,
        subprocess.Popen(
            [*PYTEST_COMMAND, *options],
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


@pytest.fixture(scope="module")
def provisioned(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    """A running cluster with a user program named `worker-1`, which runs a local script."""
    require_root()
    folder = tmp_path_factory.mktemp("provisioned")
    (folder / "run.sh").write_text("exec sleep 900")
    cluster = project(folder, {"name": "worker-1", "command": "sh run.sh"})
    try:
        preinstall(cluster.inventory)
        run(cluster, "provision")
        yield cluster
    finally:
        run(cluster, "destroy --yes")


def test_each_xdist_worker_gets_its_own_cluster(provisioned: TestCluster) -> None:
    """One worker uses the existing cluster and leaves it running. The other uses a copy."""
    with started(provisioned, PARALLEL, "-p", "xdist", "-n", "2", "--dist", "each") as process:
        assert process.wait(SECONDS) == 0, output(provisioned)
    (copy,) = {path.stem for path in provisioned.path.parent.glob("*.cluster")} - {provisioned.name}
    assert not leftovers(copy)
    assert provisioned.all_run("h1")


@pytest.mark.parametrize("line", ["kill --worker 1", "crash-worker --at after-claim"])
def test_a_user_program_is_not_treated_as_a_worker_even_if_it_is_named_like_one(
    provisioned, line
) -> None:
    assert "counting = false" in run(provisioned, line, code=2)["error"]["message"]


def test_a_readiness_timeout_mentions_the_ready_seconds_setting(provisioned) -> None:
    original = provisioned.path.read_text()
    provisioned.edit(lambda document: document["cluster"].update(ready_seconds=1))
    provisioned.edit(lambda document: document["programs"][0].update(ready="tcp:7000"))
    try:
        for command in ("provision", "restart", "wait-ready"):
            done = provisioned.fab(command, code=1)
            assert "after 1 s" in done.stdout + done.stderr
            assert "ready_seconds" in done.stdout + done.stderr
    finally:
        provisioned.path.write_text(original)


def test_a_session_waits_until_a_killed_session_has_released_its_port(tmp_path, monkeypatch):
    """Two projects use loopback hosts, and their programs listen on the same port."""
    require_root()
    monkeypatch.setattr("faultline.testing.reservation.SILENT_SECONDS", 0)
    with closing(socket.socket()) as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        program = {
            "command": f"redis-server --port {port} --bind 127.0.0.1",
            "ready": f"run:bash -c ': </dev/tcp/127.0.0.1/{port}'",
        }
        first = project(tmp_path / "first", program, connection="loopback")
        second = project(tmp_path / "second", program, connection="loopback", name=first.name)
        with started(first, ENDLESS) as first_run, ExitStack() as session:
            poll((tmp_path / "first/started").exists, SECONDS)
            messages = []

            def kill_the_first_run(message):
                messages.append(message)
                # A debugger's stop button kills the descendants too.
                for descendant in psutil.Process(first_run.pid).children(recursive=True):
                    with suppress(psutil.NoSuchProcess):  # it exited along with its parent
                        descendant.kill()
                first_run.kill()

            reservation = Reservation(session, second.path, say=kill_the_first_run)
            assert "Waiting for up to" in messages[0]
            assert reservation.inventory.cluster.name == first.name
            assert not Path("/var/lib/faultline", first.name).exists()
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", port))
    assert not leftovers(first.name)


def test_pytest_says_why_it_is_waiting_for_a_cluster(tmp_path: Path) -> None:
    cluster = project(tmp_path, {"command": "node --dir=/tmp/node"}, connection="loopback")
    lock = try_lock(lock_path(f"{cluster.name}.lock"))  # simulate another pytest process
    with closing(lock), started(cluster, ENDLESS):
        poll(lambda: "Waiting for up to" in output(cluster))
    assert "worker uses the fixed path /tmp/node" in output(cluster)


@pytest.mark.parametrize(
    ("command", "subnet", "reason"),
    [
        ("/usr/bin/node {data}/tmp/x ./var/y", "198.18.0.0/24", ""),
        ("node --dir=/tmp/{host}", "198.18.0.0/24", "worker uses the fixed path /tmp/{host}"),
        ("node", "127.9.0.0/24", "its addresses are fixed to 127.9.0.0/24"),
    ],
)
def test_a_cluster_cannot_be_copied_if_it_uses_fixed_paths_or_addresses(
    tmp_path: Path, command: str, subnet: str, reason: str
) -> None:
    cluster = project(tmp_path, {"command": command}, connection="loopback", subnet=subnet)
    assert obstacle_to_copying(cluster.inventory) == reason


@pytest.fixture(scope="module")
def ssh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    """Two SSH hosts that are not provisioned."""
    with (
        TemporaryDirectory(dir="/var/tmp") as elsewhere,
        ssh_cluster(tmp_path_factory.mktemp("ssh"), hosts=2) as cluster,
    ):
        # These hosts share the controller's disk. Give h2 a separate data directory, so that its
        # files can only be found by asking h2.
        cluster.edit(lambda document: document["hosts"][1].update(data=elsewhere))
        yield cluster


def test_ssh_hosts_cannot_be_reserved_while_another_controller_is_using_them(
    ssh: TestCluster,
) -> None:
    message = f"h1: Another pytest process is using cluster {ssh.name}"
    with (
        Hosts(ssh.inventory) as hosts,
        exclusive_hosts(hosts, list(ssh.inventory.hosts), PYTEST),
        ExitStack() as session,
        pytest.raises(CommandError, match=message),
    ):
        Reservation(session, ssh.path, print)


def leave_data(cluster: TestCluster, host: str) -> Path:
    """Make a host look provisioned but stopped, and return its marker file."""
    cluster.folder(host).mkdir(parents=True)
    for folder in (cluster.folder(host).parent, cluster.folder(host)):
        (folder / ".faultline").touch()
    return cluster.folder(host) / ".faultline"


def test_ssh_hosts_are_destroyed_after_the_session_if_they_started_empty(ssh: TestCluster) -> None:
    with ExitStack() as session:
        Reservation(session, ssh.path, print)
        data = leave_data(ssh, "h2")
    assert not data.exists()


@pytest.mark.parametrize("is_reachable", [True, False], ids=["reachable", "unreachable"])
def test_ssh_hosts_are_kept_if_they_may_have_had_data_before_the_session(
    ssh: TestCluster, is_reachable: bool
) -> None:
    data, known_hosts = leave_data(ssh, "h2"), ssh.path.with_name("known_hosts")
    keys = known_hosts.read_text()
    with ExitStack() as session:
        if not is_reachable:
            known_hosts.write_text(keys.splitlines()[0])  # remove h2's host key
        Reservation(session, ssh.path, print)
        known_hosts.write_text(keys)
    assert data.exists()
    shutil.rmtree(ssh.folder("h2").parent)


def test_ssh_hosts_are_kept_if_the_cluster_is_renamed_during_the_session(ssh: TestCluster) -> None:
    original, messages = ssh.path.read_text(), []
    with ExitStack() as session:
        Reservation(session, ssh.path, messages.append)
        ssh.edit(lambda document: document["cluster"].update(name=unique_name()))
        data = leave_data(ssh, "h2")
    ssh.path.write_text(original)
    assert data.exists()
    assert "was not destroyed" in messages[0]


def test_a_temporary_cluster_cannot_use_the_name_of_an_existing_cluster(
    provisioned, tmp_path
) -> None:
    arguments = ["--only=1", "--name", provisioned.name]
    assert (
        forked.Daemon("faultline.testing.chaos.cuts", arguments, tmp_path / "output").wait(SECONDS)
        == 2
    )
    assert "already exists" in (tmp_path / "output").read_text()
    assert (provisioned.folder("h1") / ".faultline").exists()


def test_logs_are_shown_and_saved_when_a_program_cannot_start(tmp_path: Path) -> None:
    require_root()
    cluster = project(tmp_path, {"init": "seq 1001 1100", "command": "no-such-program"})
    with (
        closing(Clusters(faultline.Cluster, print)) as clusters,
        pytest.raises(pytest.fail.Exception) as failure,
    ):
        clusters.of(cluster.path)
    (log,) = cluster.inventory.runs.folder.glob("setup-*/h1-worker.log")
    assert "1001\n" in log.read_text()
    assert "The log of worker on h1:" in str(failure.value)
    assert str(log.parent) in str(failure.value)
    assert not leftovers(cluster.name)
