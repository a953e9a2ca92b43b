"""`faultline.Cluster`: entering a host's network, and the processes that run its commands."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

import faultline
from faultline.testing import host_network
from provision import own_namespaces
from tests.runner.machine import needs_namespaces
from tests.support.netns import (
    CHECKOUT,
    TestCluster,
    netns_cluster,
    poll,
    unique_name,
    write_inventory,
)

pytestmark = needs_namespaces


@pytest.fixture
def unprovisioned(tmp_path: Path) -> TestCluster:
    hosts = [{"name": f"h{n}", "address": f"198.18.0.{n}"} for n in (1, 2)]
    cluster = {"name": unique_name(), "connection": "netns"}
    return write_inventory(tmp_path / "own.toml", {"cluster": cluster, "hosts": hosts})


@pytest.fixture(scope="module")
def one_host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    programs = [{"name": "idle", "command": "sleep 600"}]
    with netns_cluster(tmp_path_factory.mktemp("api"), hosts=1, programs=programs) as cluster:
        cluster.edit(lambda document: document["cluster"].update(counting=False))
        cluster.fab("provision")
        yield cluster


@pytest.fixture(params=["root", "ordinary user"])
def cluster(
    unprovisioned: TestCluster, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[faultline.Cluster]:
    """A cluster in which only h1's network namespace exists.

    Each test runs as root and as an ordinary user. `Cluster.inside` works differently for an
    ordinary user, who gets a host's sockets from a helper process.
    """
    monkeypatch.setattr(own_namespaces, "is_only_user", lambda: request.param != "root")
    name = unprovisioned.inventory.namespace(unprovisioned.inventory.host("h1"))
    subprocess.run(["ip", "netns", "add", name], check=True)
    subprocess.run(["ip", "-n", name, "link", "set", "lo", "up"], check=True)
    yield faultline.Cluster(unprovisioned.path)
    subprocess.run(["ip", "netns", "delete", name], check=True)


def test_any_thread_can_use_a_socket_that_was_created_inside_a_host(cluster):
    home = os.readlink("/proc/thread-self/ns/net")
    with cluster.inside("h1"), cluster.inside("h1"):
        server = socket.create_server(("127.0.0.1", 0))
    assert os.readlink("/proc/thread-self/ns/net") == home
    answering = threading.Thread(target=lambda: server.accept()[0].sendall(b"h1"))
    answering.start()
    with cluster.inside("h1"):
        client = socket.create_connection(server.getsockname())
    assert client.recv(2) == b"h1"
    answering.join()
    client.close()
    server.close()


def test_a_new_thread_inherits_the_network_of_the_current_host(cluster):
    with cluster.inside("h1"), ThreadPoolExecutor(1) as inherits:
        inherits.submit(int).result()
        made = inherits.submit(socket.socket)
    assert host_network.socket_network(made.result()) != os.stat("/proc/self/ns/net").st_ino


def test_host_names_resolve_inside_a_host(cluster):
    async def resolve() -> object:
        return (await asyncio.get_running_loop().getaddrinfo("h2", 7000))[0][4]

    with cluster.inside("h1"), socket.socket() as unbound:
        assert asyncio.run(resolve()) == (socket.gethostbyname("h2"), 7000) == ("198.18.0.2", 7000)
        unbound.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)  # allow a nonlocal address
        unbound.bind(("h1", 0))
        assert unbound.getsockname()[0] == "198.18.0.1"
    with pytest.raises(socket.gaierror):
        socket.getaddrinfo("h2", 7000, flags=socket.AI_NUMERICHOST)


def test_a_coroutine_is_told_to_enter_a_host_from_a_thread(cluster):
    def function() -> int | None:
        with cluster.inside("h1"), socket.socket() as created:
            return host_network.socket_network(created)

    async def notebook_cell() -> int | None:
        with pytest.raises(faultline.Error, match=r"await asyncio.to_thread\(function\)"):
            function()
        return await asyncio.to_thread(function)

    assert asyncio.run(notebook_cell()) == function() != os.stat("/proc/self/ns/net").st_ino


def test_an_invalid_socket_is_refused_inside_a_host_as_it_is_outside(cluster):
    with cluster.inside("h1"), pytest.raises(OSError, match="Protocol not supported"):
        socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_UDP)


def test_the_original_network_is_restored_after_an_exception(cluster):
    home = os.readlink("/proc/thread-self/ns/net")
    with pytest.raises(ZeroDivisionError), cluster.inside("h1"):
        raise ZeroDivisionError
    assert os.readlink("/proc/thread-self/ns/net") == home


def test_entering_an_unavailable_host_raises_an_error_with_the_reason(cluster):
    for host, reason in {"h2": "fab provision", "h9": "'h9'.* h1, h2"}.items():
        with pytest.raises(faultline.Error, match=reason), cluster.inside(host):
            pass


def test_a_command_runs_outside_the_host_that_its_caller_is_inside(cluster):
    with cluster.inside("h1"):
        output = cluster.exec("readlink /proc/self/ns/net")["output"]
    assert output.strip() == os.readlink("/proc/self/ns/net")


def helper_of(cluster: faultline.Cluster) -> psutil.Process:
    """Run a command in a helper, and return that helper."""
    return psutil.Process(int(cluster.exec("echo $PPID")["output"]))


def test_a_helper_is_reused_until_it_is_killed_or_its_cluster_is_done(unprovisioned):
    cluster = faultline.Cluster(unprovisioned.path)
    first = helper_of(cluster)
    assert helper_of(faultline.Cluster(unprovisioned.path)) == first

    first.kill()
    second = helper_of(cluster)
    assert second != first

    del cluster
    poll(lambda: not second.is_running() or second.status() == psutil.STATUS_ZOMBIE)


def test_a_reused_helper_follows_the_callers_environment(unprovisioned, monkeypatch, tmp_path):
    cluster = faultline.Cluster(unprovisioned.path)
    monkeypatch.setenv("FIRST", "1")
    assert cluster.exec("echo $FIRST")["output"] == "1\n"

    monkeypatch.delenv("FIRST")
    monkeypatch.setenv("SECOND", "2")
    monkeypatch.chdir(tmp_path)
    assert cluster.exec("echo $FIRST$SECOND; pwd")["output"] == f"2\n{tmp_path}\n"


def test_commands_from_several_threads_run_at_the_same_time(unprovisioned, tmp_path):
    cluster = faultline.Cluster(unprovisioned.path)
    os.mkfifo(tmp_path / "pipe")
    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(cluster.exec, f"cat {tmp_path}/pipe")
        cluster.exec(f"echo hello >{tmp_path}/pipe")
    assert reading.result()["output"] == "hello\n"


def test_helpers_exit_when_the_calling_program_is_killed(unprovisioned: TestCluster) -> None:
    """The program and its child process each start a helper. Both helpers should exit."""
    program = (
        f"import faultline, os, signal\ncluster = faultline.Cluster({str(unprovisioned.path)!r})\n"
        "first = cluster.exec('echo $PPID')\n"
        "if child := os.fork():\n    assert os.waitpid(child, 0)[1] == signal.SIGKILL\n"
        "assert (cluster.exec('echo $PPID') == first) == bool(child)\n"
        "os.kill(os.getpid(), signal.SIGKILL)\n"
    )
    mark = f"FAULTLINE_MARK={unique_name()}"
    environment = os.environ | dict([mark.split("=")])
    words = [sys.executable, "-c", program]
    done = subprocess.run(words, env=environment, cwd=CHECKOUT, check=False)
    assert done.returncode == -9
    poll(lambda: not processes_with(mark))


@pytest.mark.parametrize("timeout", [None, 600], ids=["in this process", "in a helper"])
def test_a_cluster_keeps_one_agent_until_it_is_done(one_host, timeout):
    def agents() -> list[psutil.Process]:
        words = ["provision.agent", str(one_host.folder("h1"))]
        found = [p for p in psutil.process_iter() if command_of(p)[-2:] == words]
        return [process for process in found if process.parent() not in found]

    cluster = faultline.Cluster(one_host.path)
    cluster.run("heal", timeout=timeout)
    (agent,) = agents()
    cluster.run("heal", timeout=timeout)
    assert agents() == [agent]

    del cluster
    assert not agent.is_running()


def test_a_frozen_clock_does_not_reach_a_command(one_host, monkeypatch):
    cluster = faultline.Cluster(one_host.path)
    cluster.pause(process="idle").end()
    with monkeypatch.context() as frozen:
        frozen.setattr(time, "time", lambda: 4e9)
        assert cluster.faults()["faults"]


def command_of(process: psutil.Process) -> list[str]:
    try:
        return process.cmdline()
    except psutil.Error:  # the process has exited
        return []


def test_a_command_that_times_out_is_killed(unprovisioned: TestCluster) -> None:
    mark = f"FAULTLINE_MARK={unique_name()}"
    cluster = faultline.Cluster(unprovisioned.path)
    with pytest.raises(faultline.Error, match="timed out after 2 s"):
        cluster.run("exec", f"exec env {mark} sleep 1000", timeout=2)
    poll(lambda: not processes_with(mark))


def processes_with(text: str) -> list[str]:
    """Return the PIDs of the processes that have this text in their environment."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            found += [process.name] if text.encode() in (process / "environ").read_bytes() else []
        except OSError:  # the process has exited
            continue
    return found
