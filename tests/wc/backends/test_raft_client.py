"""The client that follows a leader, against a real Redis behind two nodes that are proxies."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.wc.support.cluster import eventually
from tests.wc.support.raft_cluster import PlainRaft
from tests.wc.support.resp_proxy import RespProxy
from wc.backends.api import Commit, Rejected, Unavailable
from wc.backends.raft import nodes
from wc.backends.raft import replica as raft_replica
from wc.backends.raft.replica import RaftReplica
from wc.core.config import ReplicaAddress
from wc.counts import delta

DELTA = delta.pack({"a": 2})
DOWN = b"-CLUSTERDOWN No raft leader\r\n"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PlainRaft]:
    with PlainRaft(tmp_path_factory.mktemp("raft")) as cluster:
        yield cluster


class Pair:
    """Two nodes; ``replica`` asks the first one first."""

    def __init__(self, server: PlainRaft) -> None:
        self.first, self.second = (RespProxy(server.nodes[0].port) for _ in range(2))
        ports = {"h1": self.first.port, "h2": self.second.port}
        addresses = [ReplicaAddress(name, "127.0.0.1", port) for name, port in ports.items()]
        self.replica = RaftReplica("h1", addresses, "driver", server.passwords["driver"])


@pytest.fixture
def pair(server: PlainRaft, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    monkeypatch.setattr(raft_replica, "ANSWER_SECONDS", 0.5)
    made = Pair(server)
    yield made
    made.replica.close()
    made.first.close()
    made.second.close()


def always(answer: bytes) -> Callable[[list[bytes]], bytes | None]:
    """For all but what says who one is."""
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
    ids=["moved", "no leader", "loading", "no cluster", "time-out", "broken"],
)
def test_the_leader_is_followed(pair: Pair, answer: bytes, request: pytest.FixtureRequest) -> None:
    job = request.node.callspec.id.replace(" ", "-")
    pair.first.rule = always(answer % pair.second.port if b"%d" in answer else answer)
    assert commit(pair, job) == [True]
    # Expect the second to be asked from now on
    asked = len(pair.first.requests)
    assert applied(pair, job) == 1
    assert len(pair.first.requests) == asked
    assert pair.replica.available()


@pytest.mark.parametrize("lost", ["breaks", "silent"])
def test_what_was_carried_out_is_not_done_twice(pair: Pair, lost: str) -> None:
    # If a node carries out a commit, and the answer is lost; expect the repetition to find it done
    pair.first.lost = lambda words: lost if words[0] == b"FCALL" else ""
    pair.first.rule = lambda words: DOWN if words[0] == b"EXISTS" else None
    assert commit(pair, lost) == [False]
    assert applied(pair, lost) == 1
    # In a transaction too
    large = delta.pack({f"word{n}": 1 for n in range(20_000)})
    pair.replica.nodes.find_leader()
    pair.second.lost = lambda words: lost if words[0] == b"EXEC" else ""
    pair.second.rule = lambda words: DOWN if words[0] == b"EXISTS" else None
    pair.first.lost, pair.first.rule = (lambda _: ""), (lambda _: None)
    store = pair.replica.job(lost)
    assert store.commit("h1", [Commit(2, "", large)], settle=False) == [False]
    assert store.deltas("h1", [2]) == [large]


def test_without_a_leader_the_replica_is_away_until_there_is_one(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes.Nodes.find_leader, "__defaults__", (0.2,))
    pair.first.rule = always(DOWN)
    pair.second.close()
    with pytest.raises(Unavailable, match=r"no leader.* 1 of 2 nodes .*\(h2\)") as caught:
        commit(pair, "down")
    assert not pair.replica.available()
    assert pair.replica.failure_reason() == caught.value.reason
    # If there is a leader again; expect the probe to find it
    pair.first.rule = lambda _: None
    eventually(pair.replica.available, "the replica is used again")
    assert commit(pair, "down") == [True]


def test_what_is_not_about_the_leader_is_an_answer(pair: Pair) -> None:
    pair.first.rule = lambda words: b"-OOM no memory\r\n" if words[0] == b"FCALL" else None
    with pytest.raises(Rejected, match="OOM"):
        commit(pair, "oom")
    assert pair.second.requests == []


def test_the_time_is_the_leaders(pair: Pair) -> None:
    # Given a leader whose clock is far ahead
    ahead = b"*2\r\n$10\r\n4102444800\r\n$1\r\n0\r\n"
    pair.first.rule = lambda words: ahead if words[0] == b"TIME" else None
    assert 4102444800 <= pair.replica.nodes.now() < 4102444900
    # If another leads; expect the time to be that one's
    pair.first.rule = always(DOWN)
    pair.replica.nodes.find_leader()
    assert pair.replica.nodes.now() < 4102444800
