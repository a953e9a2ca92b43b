"""The counter on its own, with three plain Redis servers and no cluster."""

import subprocess
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from wc.counts.delta import pack
from wc.crdt.compaction import compact
from wc.crdt.delta_archive import Archive
from wc.crdt.guarded_client import connect
from wc.crdt.library import Library
from wc.crdt.merged_view import View
from wc.crdt.read_repair import Repairer
from wc.crdt.replicated_counter import ReplicatedCounter
from wc.crdt.store import CounterStore

pytestmark = [pytest.mark.cluster, pytest.mark.main]

HOSTS = ("h1", "h2", "h3")


@pytest.fixture
def counter_reaching():
    """Start the servers, and yield a function that opens a counter that reaches only some."""
    with TemporaryDirectory() as folder, ExitStack() as stack:

        def client(host, is_reachable=True):
            socket = host if is_reachable else "nowhere"
            return stack.enter_context(connect(host, f"unix://{folder}/{socket}"))

        def counter_reaching(*reachable):
            stores = {host: CounterStore(client(host, host in reachable), "job") for host in HOSTS}
            return ReplicatedCounter(stores, Archive(Path(folder)))

        for host in HOSTS:
            command = ["redis-server", "--port", "0", "--unixsocket", host, "--save", ""]
            server = subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE)
            stack.enter_context(server)
            stack.callback(server.kill)
            assert any(b"ready to accept" in line.lower() for line in server.stdout)
            Library().load(client(host))
        yield counter_reaching


def values(counter):
    """Return each replica's count of "the"."""

    def value(store):
        view = View(HOSTS)
        view.read(store)
        return view.tally.get("the")

    return list(counter.ask_all(value).values())


@pytest.mark.parametrize("is_compacted", [False, True])
def test_both_sides_of_a_partition_agree_after_repair(counter_reaching, is_compacted):
    whole = counter_reaching(*HOSTS)
    whole.apply("h1", {1: pack({"the": 2})})
    if is_compacted:
        assert [compact(whole, host, HOSTS) for host in HOSTS] == [1, 1, 1]

    left, right = counter_reaching("h1", "h2"), counter_reaching("h3")
    assert left.apply("h2", {1: pack({"the": 1})}) == {"h1", "h2"}
    assert right.apply("h2", {1: pack({"the": 1})}) == {"h3"}
    right.apply("h3", {1: pack({"the": 4})})
    left.retract("h1", [1])
    assert values(whole) == [1, 1, 7]
    assert compact(left, "h1", HOSTS) is None  # h3 may still need the deltas

    assert Repairer(whole, HOSTS).run().copied == 3
    whole.apply("h1", {1: pack({"the": 2})})  # a late duplicate cannot undo the retraction
    assert values(whole) == [5, 5, 5]
    assert len({store.status(HOSTS).digest for store in whole.stores.values()}) == 1
    assert Repairer(whole, HOSTS).run().missing == 0
