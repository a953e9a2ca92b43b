"""Commands that provision a cluster, or that delete its results, run one at a time."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import time
from contextlib import ExitStack

import pytest

from faultline_common.reporting.exit_codes import ProvisionError
from provision import own_namespaces
from provision.clusters import exclusive
from provision.clusters.exclusive import PROVISIONING, cluster_lock, results_lock
from provision.connect.hosts import Hosts
from tests.support.netns import unique_name, write_inventory


def test_a_cluster_cannot_be_locked_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exclusive, "ENDING_SECONDS", 0)
    name = unique_name()
    holder = rf"on {socket.gethostname()}, (process {os.getpid()}|in rootless mode) .* since \d+-"
    refused = pytest.raises(ProvisionError, match=f"Another provision .* cluster {name}.*{holder}")
    with cluster_lock(name), refused, cluster_lock(name):
        pass


def test_the_error_says_if_the_holder_is_suspended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exclusive, "ENDING_SECONDS", 0)
    name = unique_name()
    with socket.socket(socket.AF_UNIX) as lock:
        lock.bind(f"\0faultline/{own_namespaces.owner()}{name}/{PROVISIONING}")
        holder = subprocess.Popen(["sleep", "600"], pass_fds=[lock.fileno()])
    try:
        holder.send_signal(signal.SIGSTOP)
        os.waitpid(holder.pid, os.WUNTRACED)
        with pytest.raises(ProvisionError, match=r"`sleep 600`.* suspended"), cluster_lock(name):
            pass
    finally:
        holder.kill()
        holder.wait()


def test_a_lock_does_not_block_other_clusters_or_later_commands() -> None:
    name = unique_name()
    for _ in range(2):
        with cluster_lock(name), cluster_lock(unique_name()):
            pass


def test_locking_waits_if_the_lock_is_about_to_be_released(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After `fab` is killed, a child process can keep the lock's socket open for a moment."""
    monkeypatch.setattr(exclusive, "ENDING_SECONDS", 600)
    name = unique_name()
    with socket.socket(socket.AF_UNIX) as holder:
        holder.bind(f"\0faultline/{own_namespaces.owner()}{name}/{PROVISIONING}")
        monkeypatch.setattr(time, "sleep", lambda _: holder.close())
        with cluster_lock(name):
            assert holder.fileno() == -1


def test_the_holder_of_a_lock_file_is_named(tmp_path):
    path = tmp_path / "lock"
    with path.open("w"):
        assert f"process {os.getpid()} " in exclusive.file_lock_holder(path)
    assert not exclusive.file_lock_holder(path)


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    monkeypatch.setattr(exclusive, "ENDING_SECONDS", 0)
    document = {"cluster": {"name": unique_name(), "connection": "loopback"}}
    return Hosts(write_inventory(tmp_path / "inventory.toml", document).inventory)


def test_a_command_waits_for_the_lock_on_the_results(hosts):
    warnings = []
    with ExitStack() as first:
        first.enter_context(results_lock(hosts, pytest.fail))

        def finish_first(warning):
            warnings.append(warning)
            first.close()

        with results_lock(hosts, finish_first):
            assert "held by" in warnings[0]


def test_the_wait_for_the_lock_on_the_results_has_a_deadline(hosts, monkeypatch):
    monkeypatch.setattr(exclusive, "RESULTS_SECONDS", 0)
    refused = pytest.raises(ProvisionError, match="can delete results")
    with results_lock(hosts, print), refused, results_lock(hosts, print):
        pass


def test_the_lock_on_the_results_does_not_make_provisioning_fail(hosts):
    with results_lock(hosts, pytest.fail), cluster_lock(hosts.inventory.cluster.name):
        pass


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_does_not_keep_a_lock(hosts):
    with results_lock(hosts, pytest.fail):
        child = os.fork()
        if child == 0:
            os.kill(os.getpid(), signal.SIGSTOP)
            os._exit(0)
    try:
        os.waitpid(child, os.WUNTRACED)
        with results_lock(hosts, pytest.fail):
            pass
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
