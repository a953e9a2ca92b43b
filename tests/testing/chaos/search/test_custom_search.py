"""A search with a fault from the inventory, against a store whose bug needs a partition too."""

from xmlrpc.client import ServerProxy

import pytest

import faultline
from tests.runner.large import large
from tests.support.netns import netns_cluster

#: A store that may evict values, because its peer has a copy. The bug is that it never resends a
#: copy that was dropped. It has no timeouts, and the damage from both faults is permanent, so a
#: busy machine can neither cause nor hide the bug.
STORE = """
import select, socket, sys
from xmlrpc.client import ServerProxy
from xmlrpc.server import SimpleXMLRPCServer

address, peer = sys.argv[1:]
values, copies = [], []

def add(value):
    link.sendto(value.encode(), (peer, 7001))
    values.append(value)

def evict(seed):
    print("evicting with seed", seed, flush=True)
    del values[seed % 2 :: 2]

def read_copies():
    return copies

def read_all():
    return list({*values, *ServerProxy(f"http://{peer}:7000").read_copies()})

link = socket.socket(type=socket.SOCK_DGRAM)
link.bind((address, 7001))
server = SimpleXMLRPCServer((address, 7000), logRequests=False, allow_none=True)
for function in (add, evict, read_copies, read_all):
    server.register_function(function)

while True:
    readable, _, _ = select.select([link, server], [], [])
    if link in readable:
        copies.append(link.recv(100).decode())
    else:
        server.handle_request()
"""
EVICT = "import xmlrpc.client as rpc; rpc.ServerProxy('http://{address}:7000').evict({seed})"
PROGRAMS = [
    {
        "name": "store",
        "command": "python3 store.py {address} {peers:{address}}",
        "ready": "tcp:7000",
    }
]
FAULTS = [{"name": "evict", "program": "store", "inject": f'python3 -c "{EVICT}"'}]
pytestmark = pytest.mark.cluster


def client(history, host):
    store = ServerProxy(f"http://{host.address}:7000")
    for value in history.values():
        with history.add("s", str(value)):
            store.add(str(value))
    with history.read_all("s") as read:
        read.value = store.read_all()


@pytest.fixture
def cluster(tmp_path):
    (tmp_path / "store.py").write_text(STORE)
    tables = {"programs": PROGRAMS, "faults": FAULTS, "runs": {"folder": str(tmp_path / "runs")}}
    with netns_cluster(tmp_path, 2, **tables) as hosts:
        hosts.edit(lambda document: document["cluster"].update(counting=False))
        hosts.fab("provision")
        yield faultline.Cluster(hosts.path)


@large
def test_a_bug_that_needs_a_custom_fault_and_a_partition_is_shrunk_and_replayed(
    cluster, monkeypatch
):
    # The bug shows every time, so repeating runs would only make the test slower.
    monkeypatch.setattr("faultline.testing.chaos.minimize.TRIES", (1,))
    monkeypatch.setattr("faultline.testing.chaos.minimize.REPLAYS", 0)
    load = {"clients": client, "hosts": "h1", "rate": 20}

    schedule = [
        (1, "partition --isolate h1 --for 1.6"),
        (1.4, "inject evict --seed 577752 --host h2"),  # harmless, because no client writes there
        (3, "inject evict --seed 458899 --host h1"),
    ]
    shrunk = cluster.chaos(**load, schedule=schedule, shrink_for="1h")
    assert repr(shrunk).startswith("invalid: 's' lost")
    assert "evicting" in (shrunk.run / "original/h2-store.log").read_text()
    assert [command for _, command in shrunk.schedule] == [
        "partition --isolate h1 --for 1.6",
        "inject evict --seed 458899 --host h1",
    ]

    replayed = cluster.chaos(**load, replay=shrunk.run)
    assert repr(replayed).startswith("invalid: 's' lost")
    assert replayed.run != shrunk.run
    for run in (shrunk.run, replayed.run):
        assert "evicting with seed 458899\n" in (run / "h1-store.log").read_text()
