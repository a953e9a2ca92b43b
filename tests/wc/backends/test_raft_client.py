"""The Raft client follows the leader. The two nodes are proxies for one real Redis server."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator

import pytest

from tests.wc.support.cluster import SECONDS, eventually
from tests.wc.support.raft_cluster import PlainRaft
from tests.wc.support.resp_proxy import RespProxy
from wc.backends.backend_types import Commit
from wc.backends.raft import nodes
from wc.backends.raft.raft_replica import RaftReplica
from wc.backends.redis.result_store import LARGE_BYTES
from wc.counts import delta
from wc.errors import Rejected, Unavailable
from wc.host.config import ReplicaAddress

DELTA = delta.pack({"a": 2})
DOWN = b"-CLUSTERDOWN No raft leader\r\n"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PlainRaft]:
    with PlainRaft(tmp_path_factory.mktemp("raft")) as cluster:
        yield cluster


class Pair:
    """Two nodes, and a client that initially treats the first one as the leader."""

    def __init__(self, server: PlainRaft) -> None:
        self.first, self.second = (RespProxy(server.nodes[0].port) for _ in range(2))
        ports = {"h1": self.first.port, "h2": self.second.port}
        addresses = [ReplicaAddress(name, "127.0.0.1", port) for name, port in ports.items()]
        self.replica = RaftReplica("h1", addresses, "driver", server.passwords["driver"])


@pytest.fixture
def pair(server: PlainRaft, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    monkeypatch.setattr(nodes, "PROBE_SECONDS", SECONDS)  # the machine may be busy
    made = Pair(server)
    yield made
    made.replica.close()
    made.first.close()
    made.second.close()


def always(answer: bytes) -> Callable[[list[bytes]], bytes | None]:
    """Return a proxy rule that replies with ``answer``, except during the connection handshake."""
    return lambda words: None if words[0] in (b"HELLO", b"AUTH", b"CLIENT", b"PING") else answer


def commit(pair: Pair, job: str) -> list[bool]:
    return pair.replica.job(job).commit("h1", [Commit(1, "", DELTA)], settle=False)


def applied(pair: Pair, job: str) -> int:
    return pair.replica.job(job).status(["h1"]).origins["h1"].applied


@pytest.mark.parametrize(
    "answer",
    [
        b"-MOVED 0 127.0.0.1:%d\r\n",
        DOWN,
        b"-LOADING Raft module is loading data\r\n",
        b"-NOCLUSTER No Raft Cluster\r\n",
        b"-TIMEOUT not committed yet\r\n",
        b"",
    ],
    ids=["moved", "no leader", "loading", "no cluster", "timeout", "disconnected"],
)
def test_the_client_switches_to_the_current_leader(
    pair: Pair, answer: bytes, request: pytest.FixtureRequest
) -> None:
    job = request.node.callspec.id.replace(" ", "-")
    pair.first.rule = always(answer % pair.second.port if b"%d" in answer else answer)
    assert commit(pair, job) == [True]

    # Later calls go straight to the second node.
    asked = len(pair.first.requests)
    assert applied(pair, job) == 1
    assert len(pair.first.requests) == asked
    assert pair.replica.available()


def lose_reply(node: RespProxy, command: bytes, failure: str) -> None:
    """Make a node carry out a command, fail to reply, and then lose its leadership."""
    executed = threading.Event()

    def lost(words: list[bytes]) -> str:
        if words[0] != command:
            return ""
        executed.set()
        return failure

    # The client checks for leadership with EXISTS. Delay the reply until the command has run, so
    # that the client's retry cannot overtake the original command.
    node.rule = lambda words: DOWN if words[0] == b"EXISTS" and executed.wait(SECONDS) else None
    node.lost = lost


def test_a_commit_is_applied_once_if_the_connection_breaks(pair: Pair) -> None:
    lose_reply(pair.first, b"FCALL", "breaks")
    assert commit(pair, "broken") == [False]
    assert applied(pair, "broken") == 1


def test_a_commit_is_applied_once_if_the_reply_times_out(pair: Pair) -> None:
    # Connect first and then shorten the timeout, so that the login cannot time out.
    pool = pair.replica.nodes.leader.connection_pool
    connection = pool.get_connection()
    connection.update_current_socket_timeout(0.05)
    pool.release(connection)
    lose_reply(pair.first, b"FCALL", "silent")
    assert commit(pair, "silent") == [False]
    assert applied(pair, "silent") == 1


def test_a_large_commit_is_applied_once_if_its_transaction_gets_no_reply(pair: Pair) -> None:
    large = delta.pack({f"{n:01000}": 1 for n in range(1 + LARGE_BYTES // 1000)})
    lose_reply(pair.first, b"EXEC", "breaks")
    store = pair.replica.job("large")
    assert store.commit("h1", [Commit(1, "", large)], settle=False) == [False]
    assert store.deltas("h1", [1]) == [large]


def test_the_replica_is_unavailable_until_a_leader_is_elected(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes.Nodes.find_leader, "__defaults__", (0.06,))
    pair.first.rule = always(DOWN)
    pair.second.close()
    with pytest.raises(Unavailable, match=r"no leader.* 1 of 2 nodes .*\(h2\)") as caught:
        commit(pair, "down")
    assert not pair.replica.available()
    assert pair.replica.failure_reason() == caught.value.reason

    # The first node becomes the leader.
    pair.first.rule = lambda _: None
    eventually(pair.replica.available, "the replica is available")
    assert commit(pair, "down") == [True]


def test_errors_unrelated_to_leadership_are_not_retried(pair: Pair) -> None:
    pair.first.rule = lambda words: b"-OOM no memory\r\n" if words[0] == b"FCALL" else None
    with pytest.raises(Rejected, match="OOM"):
        commit(pair, "oom")
    assert pair.second.requests == []


def test_the_client_uses_the_current_leaders_clock(pair: Pair) -> None:
    year_2100 = b"*2\r\n$10\r\n4102444800\r\n$1\r\n0\r\n"
    pair.first.rule = lambda words: year_2100 if words[0] == b"TIME" else None
    assert 4102444800 <= pair.replica.nodes.now() < 4102444900
    pair.first.rule = always(DOWN)
    pair.replica.nodes.find_leader()
    assert pair.replica.nodes.now() < 4102444800
