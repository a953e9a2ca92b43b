"""The nodes of a Raft cluster as one process sees them: finds the leader, and sends calls to it.

A follower answers MOVED with the leader's address, CLUSTERDOWN while no leader is elected, and
LOADING or NOCLUSTER while it starts. A leader that has lost the other nodes does not answer. After
each of these errors, and after a lost connection, the process looks for the leader and repeats the
call there. The first call may have taken effect, so only repeatable calls are sent.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import redis

from wc.backends.raft.timed_calls import timed
from wc.backends.redis import keys
from wc.core.config import ReplicaAddress

T = TypeVar("T")

#: Seconds for which a call waits for a leader. An election takes one, and a split vote one more.
LEADER_SECONDS = 8.0
#: Time-out of the question whether a node leads, and pause before all nodes are asked again.
PROBE_SECONDS, PAUSE_SECONDS = 1.0, 0.05
#: Attempts of a call in all. Before each repetition, a leader is found.
ATTEMPTS = 5

#: Errors after which the call is repeated, at another node or later.
RETRY_ERRORS = ("MOVED", "CLUSTERDOWN", "LOADING", "NOCLUSTER", "NOTLEADER", "TIMEOUT")

Place = tuple[str, int]


class NodeClient(redis.Redis):
    """A client of one node. Each pipeline is a transaction: one entry of the Raft log."""

    def __init__(self, now: Callable[[], float], **options: Any) -> None:
        self._now = now
        super().__init__(**options)

    def execute_command(self, *args: Any, **options: Any) -> Any:
        caller: Any = super()
        return caller.execute_command(*timed(args, self._now), **options)

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> Any:  # noqa: ARG002
        return super().pipeline(True, shard_hint)


class Nodes:
    """The cluster's nodes. ``options`` are those of a redis-py client, without the address."""

    def __init__(self, nodes: Sequence[ReplicaAddress], options: dict[str, Any]) -> None:
        self._names = {(node.host, node.port): node.name for node in nodes}
        self._clients = {address: self._client(address, options) for address in self._names}
        brief = options | {"socket_timeout": PROBE_SECONDS, "socket_connect_timeout": PROBE_SECONDS}
        self._probes = {address: self._client(address, brief) for address in self._names}
        self._leader: Place = next(iter(self._names))
        self._ahead: float | None = None

    def _client(self, address: Place, options: dict[str, Any]) -> NodeClient:
        return NodeClient(self.now, host=address[0], port=address[1], **options)

    @property
    def leader(self) -> NodeClient:
        """The client of the last known leader."""
        return self._clients[self._leader]

    @property
    def leader_address(self) -> str:
        return f"{self._leader[0]}:{self._leader[1]}"

    def client(self, name: str) -> NodeClient:
        """Return the client of the node ``name``, leader or not."""
        return next(self._clients[node] for node, other in self._names.items() if other == name)

    def now(self) -> float:
        """Return the time by the leader's clock, in seconds, so that leases tolerate clock skew."""
        if self._ahead is None:
            self._ahead = self._clock_ahead(self._leader)
        return time.time() + self._ahead

    def _clock_ahead(self, address: Place) -> float:
        before = time.time()
        seconds, microseconds = self._probes[address].time()
        return float(seconds + microseconds / 1e6 - (before + time.time()) / 2)

    def call(self, work: Callable[[], T]) -> T:
        """Run ``work``, which calls ``leader``. Repeat it after errors for which ``is_elsewhere``.

        Raises ConnectionError if there is no leader, and all other errors of ``work``.
        """
        text = ""
        for _ in range(ATTEMPTS):
            try:
                return work()
            except (redis.RedisError, OSError) as error:
                if not is_elsewhere(error):
                    raise
                text = str(error) or type(error).__name__
            self.find_leader()
        raise redis.ConnectionError(f"no response after {ATTEMPTS} attempts: {text}")

    def find_leader(self, seconds: float = LEADER_SECONDS) -> None:
        """Ask the nodes until one leads. Raises ConnectionError if none does after ``seconds``."""
        deadline = time.monotonic() + seconds
        while not any(self._leads(address) for address in self._from_leader_on()):
            if time.monotonic() > deadline:
                raise redis.ConnectionError(self._why_no_leader())
            time.sleep(PAUSE_SECONDS)

    def _from_leader_on(self) -> list[Place]:
        return sorted(self._names, key=lambda address: address != self._leader)

    def _leads(self, address: Place) -> bool:
        """Return True if the node leads, and send further calls to it.

        A leader answers a read, for which it needs a majority of the nodes. Raises RedisError for
        an error that does not mean "no leader here".
        """
        try:
            self._probes[address].exists(keys.REGISTRY)
            ahead = self._clock_ahead(address)
        except (redis.RedisError, OSError) as error:
            if is_elsewhere(error):
                return False
            raise
        self._leader, self._ahead = address, ahead
        return True

    def cluster(self, info: dict[str, Any]) -> dict[str, Any]:
        """Return {"leader", "term", "nodes": {name: state}} from the leader's INFO raft.

        The state of a node that the cluster does not know is "no member".
        """
        states = {
            address: row["state"].replace("_", " ") if row["voting"] == "yes" else "catching up"
            for address, row in _members(info).items()
        }
        states[self._leader] = "leads"
        return {
            "leader": self._names[self._leader],
            "term": info["raft_current_term"],
            "nodes": {
                name: states.get(address, "no member") for address, name in self._names.items()
            },
        }

    def member_id(self, name: str, info: dict[str, Any]) -> int | None:
        """Return the node's id from the leader's INFO raft; None if it is no member."""
        ids = {self._names.get(address): row["id"] for address, row in _members(info).items()}
        return ids.get(name)

    def _why_no_leader(self) -> str:
        silent = [name for address, name in self._names.items() if not self._answers(address)]
        if not silent:
            return "no leader has been elected, although all nodes are reachable"
        verb = "is" if len(silent) == 1 else "are"
        return (
            f"no leader, and {len(silent)} of {len(self._names)} nodes {verb} unreachable"
            f" ({', '.join(silent)})"
        )

    def _answers(self, address: Place) -> bool:
        try:
            return bool(self._probes[address].ping())
        except (redis.RedisError, OSError):
            return False

    def close(self) -> None:
        for client in (*self._clients.values(), *self._probes.values()):
            client.close()


def _members(info: dict[str, Any]) -> dict[Place, dict[str, Any]]:
    """Return the other nodes' rows of a node's INFO raft, by address."""
    rows = [row for row in info.values() if isinstance(row, dict) and "addr" in row]
    return {(row["addr"], row["port"]): row for row in rows}


def is_elsewhere(error: Exception) -> bool:
    """Return True if the call may succeed at another node, or later at the same one."""
    if isinstance(error, (redis.ConnectionError, redis.TimeoutError, OSError)):
        # A wrong password is a ConnectionError too.
        return not isinstance(error, redis.AuthenticationError)
    code = getattr(error, "status_code", None) or str(error)
    return isinstance(error, redis.exceptions.MovedError) or code.startswith(RETRY_ERRORS)
