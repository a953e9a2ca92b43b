"""The counter on three plain Redis servers, which a module's tests share."""

import subprocess
from contextlib import ExitStack
from tempfile import TemporaryDirectory

import pytest

from tests.wc.crdt.counters import HOSTS, deltas
from wc.crdt.delta_archive import Archive
from wc.crdt.guarded_client import connect
from wc.crdt.library import Library
from wc.crdt.replicated_counter import ReplicatedCounter
from wc.crdt.store import CounterStore


@pytest.fixture(scope="module")
def clients():
    """A client for each host's server, and one named "nowhere" that cannot connect."""
    with TemporaryDirectory() as folder, ExitStack() as stack:
        clients = {}
        for name in (*HOSTS, "nowhere"):
            client = connect(name, f"unix://{folder}/{name}", seconds=60)
            clients[name] = stack.enter_context(client)

        for host in HOSTS:
            command = ["redis-server", "--port", "0", "--unixsocket", host, "--save", ""]
            server = subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE)
            stack.enter_context(server)
            stack.callback(server.kill)
            assert any(b"ready to accept" in line.lower() for line in server.stdout)
            Library().load(clients[host])
        yield clients


@pytest.fixture
def counter_reaching(clients, tmp_path):
    """Empty the servers, and return a function that opens a counter that reaches only some."""
    for host in HOSTS:
        clients[host].flushall()
        clients[host].config_set("maxmemory", 0)

    def counter_reaching(*reachable):
        stores = {}
        for host in HOSTS:
            client = clients[host if host in reachable else "nowhere"]
            stores[host] = CounterStore(client, "job")
        return ReplicatedCounter(stores, Archive(tmp_path))

    return counter_reaching


@pytest.fixture
def counter(counter_reaching):
    """A counter whose replicas all have splits 1 to 3 from h1."""
    counter = counter_reaching(*HOSTS)
    counter.apply("h1", deltas(1, 2, 3))
    return counter
