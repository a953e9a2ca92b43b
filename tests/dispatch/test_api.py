"""`faultline.Cluster` in a program: its server, and sockets in a host's network."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import faultline
from faultline.testing import host_network
from provision import own_namespaces
from tests.machine import needs_namespaces
from tests.netns import CHECKOUT, TestCluster, poll, unique_name, write_inventory

pytestmark = needs_namespaces


@pytest.fixture
def written(tmp_path: Path) -> TestCluster:
    """A cluster that is not provisioned."""
    hosts = [{"name": f"h{n}", "address": f"198.18.0.{n}"} for n in (1, 2)]
    cluster = {"name": unique_name(), "connection": "netns"}
    return write_inventory(tmp_path / "own.toml", {"cluster": cluster, "hosts": hosts})


@pytest.fixture
def cluster(written: TestCluster) -> Iterator[faultline.Cluster]:
    """A cluster with the network of h1 alone."""
    name = written.inventory.namespace(written.inventory.host("h1"))
    subprocess.run(["ip", "netns", "add", name], check=True)
    subprocess.run(["ip", "-n", name, "link", "set", "lo", "up"], check=True)
    yield faultline.Cluster(written.path)
    subprocess.run(["ip", "netns", "delete", name], check=True)


@pytest.mark.parametrize("only_user", [False, True])
def test_sockets_made_inside_a_host_stay_there(
    cluster: faultline.Cluster, only_user: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As root, and as an ordinary user, whose thread could not return from the host."""
    monkeypatch.setattr(own_namespaces, "is_only_user", lambda: only_user)
    home = os.readlink("/proc/thread-self/ns/net")
    with cluster.inside("h1"), cluster.inside("h1"):
        server = socket.create_server(("127.0.0.1", 0))
    assert os.readlink("/proc/thread-self/ns/net") == home
    # Given a server of h1; if another thread serves there, expect a client of h1 to reach it
    answering = threading.Thread(target=lambda: server.accept()[0].sendall(b"h1"))
    answering.start()
    with cluster.inside("h1"):
        client = socket.create_connection(server.getsockname())
    assert client.recv(2) == b"h1"
    answering.join()
    client.close()
    server.close()

    # If another thread starts in the block, expect it to be there too, also after the block
    with cluster.inside("h1"), ThreadPoolExecutor(1) as inherits:
        inherits.submit(int).result()
        made = inherits.submit(socket.socket)
    assert host_network.socket_network(made.result()) != os.stat("/proc/self/ns/net").st_ino

    # If a host's name is used in the block, expect it to resolve, also in asyncio's threads
    async def resolve() -> object:
        return (await asyncio.get_running_loop().getaddrinfo("h2", 7000))[0][4]

    with cluster.inside("h1"), socket.socket() as unbound:
        assert asyncio.run(resolve()) == (socket.gethostbyname("h2"), 7000) == ("198.18.0.2", 7000)
        unbound.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)  # h1 has no address yet
        unbound.bind(("h1", 0))
        assert unbound.getsockname()[0] == "198.18.0.1"
    with pytest.raises(socket.gaierror):
        socket.getaddrinfo("h2", 7000, flags=socket.AI_NUMERICHOST)

    # If a block raises, expect the thread to be back; if a host is not there, expect a remedy
    async def coroutine() -> None:
        with cluster.inside("h1"):
            pass

    with pytest.raises(faultline.Error, match="loop inside the block"):
        asyncio.run(coroutine())
    with pytest.raises(ZeroDivisionError), cluster.inside("h1"):
        raise ZeroDivisionError
    assert os.readlink("/proc/thread-self/ns/net") == home
    for host, reason in {"h2": "fab provision", "h9": "'h9'.* h1, h2"}.items():
        with pytest.raises(faultline.Error, match=reason), cluster.inside(host):
            pass


def test_the_server_ends_with_its_program(written: TestCluster) -> None:
    """Given a program and a fork of it that both ran commands; if they are killed, expect no
    process to stay."""
    program = (
        f"import faultline, os, signal\ncluster = faultline.Cluster({str(written.path)!r})\n"
        "assert cluster.runs()['runs'] == []\n"
        "if child := os.fork():\n    os.waitpid(child, 0)\n"
        "assert cluster.runs()['runs'] == []\nos.kill(os.getpid(), signal.SIGKILL)\n"
    )
    mark = f"FAULTLINE_MARK={unique_name()}"
    environment = os.environ | dict([mark.split("=")])
    words = [sys.executable, "-c", program]
    done = subprocess.run(words, env=environment, cwd=CHECKOUT, check=False)
    assert done.returncode == -9
    poll(lambda: not marked(mark))


def test_a_command_that_takes_too_long_is_ended(written: TestCluster) -> None:
    mark = f"FAULTLINE_MARK={unique_name()}"
    cluster = faultline.Cluster(written.path)
    with pytest.raises(faultline.Error, match="timed out after 2 s"):
        cluster.run("exec", f"exec env {mark} sleep 1000", timeout=2)
    poll(lambda: not marked(mark))


def marked(text: str) -> list[str]:
    """The processes with this text in their environment."""
    found = []
    for file in Path("/proc").glob("[0-9]*/environ"):
        try:
            found += [file.parent.name] if text.encode() in file.read_bytes() else []
        except OSError:  # it has ended
            continue
    return found
