"""Find the leader of a Raft cluster and route calls to it.

A follower replies with MOVED and the leader's address, with CLUSTERDOWN if there is no leader, or
with LOADING or NOCLUSTER during startup. A leader that is cut off from the other nodes does not
reply at all. In each of these cases, or if the connection is lost, the client finds the current
leader and retries there. The first attempt may have taken effect, so calls must be idempotent.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import redis

from wc.backends.redis import keys
from wc.backends.redis.tls_connection import CertificateError, Connection
from wc.host.config import ReplicaAddress
from wc.protocol.replies import RaftFacts

T = TypeVar("T")

#: How many seconds a call waits for a leader. An election takes 1 s, and a split vote adds another.
LEADER_SECONDS = 8.0
#: The timeout for a leadership probe, and the delay between rounds of probes.
PROBE_SECONDS, PAUSE_SECONDS = 1.0, 0.05
#: The maximum number of attempts per call. The leader is looked up before each retry.
ATTEMPTS = 5

#: Error codes that trigger a retry, either on another node or after a delay.
RETRY_ERRORS = ("MOVED", "CLUSTERDOWN", "LOADING", "NOCLUSTER", "NOTLEADER", "TIMEOUT")

Place = tuple[str, int]


def timed(command: Sequence[Any], now: Callable[[], float]) -> Sequence[Any]:
    """Rewrite a Redis function call for Raft, leaving other commands unchanged.

    The current time becomes the first argument (lua/clock_argument.lua), and the hashes that hold
    the queues' entries are added to the keys (lua/queue_sorted_sets.lua).
    """
    if command[0] not in ("FCALL", "FCALL_RO"):
        return command
    call, function, count, *rest = command
    names, args = rest[: int(count)], rest[int(count) :]
    entries = [keys.entries_of(name) for name in names if ":tasks:" in name]
    return [call, function, len(names) + len(entries), *names, *entries, f"{now():.6f}", *args]


class NodeClient(redis.Redis):
    """A client for one node. Each pipeline is a transaction, stored as one Raft log entry."""

    def __init__(self, now: Callable[[], float], **options: Any) -> None:
        self._now = now
        super().__init__(**options)

    def execute_command(self, *args: Any, **options: Any) -> Any:
        caller: Any = super()
        return caller.execute_command(*timed(args, self._now), **options)

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> Any:  # noqa: ARG002
        return super().pipeline(True, shard_hint)


class Nodes:
    """Clients for every node in the cluster.

    ``options`` are passed to each connection and must not include the address.
    """

    def __init__(self, nodes: Sequence[ReplicaAddress], options: dict[str, Any]) -> None:
        self._names = {(node.host, node.port): node.name for node in nodes}
        self._clients = {address: self._client(address, options) for address in self._names}
        brief = options | {"socket_timeout": PROBE_SECONDS, "socket_connect_timeout": PROBE_SECONDS}
        self._probes = {address: self._client(address, brief) for address in self._names}
        self._leader: Place = next(iter(self._names))
        self._ahead: float | None = None

    def _client(self, address: Place, options: dict[str, Any]) -> NodeClient:
        pool = redis.ConnectionPool(Connection, host=address[0], port=address[1], **options)
        return NodeClient(self.now, connection_pool=pool)

    @property
    def leader(self) -> NodeClient:
        """The client for the last known leader."""
        return self._clients[self._leader]

    @property
    def leader_address(self) -> str:
        return f"{self._leader[0]}:{self._leader[1]}"

    def client(self, name: str) -> NodeClient:
        """Return the client for the named node, whether or not it is the leader."""
        return next(self._clients[node] for node, other in self._names.items() if other == name)

    def now(self) -> float:
        """Return the time on the leader's clock, in seconds.

        All hosts use this clock, so that clock skew does not affect leases.
        """
        if self._ahead is None:
            self._ahead = self._clock_ahead(self._leader)
        return time.time() + self._ahead

    def _clock_ahead(self, address: Place) -> float:
        before = time.time()
        seconds, microseconds = self._probes[address].time()
        return float(seconds + microseconds / 1e6 - (before + time.time()) / 2)

    def call(self, work: Callable[[], T]) -> T:
        """Run ``work`` against the leader, finding the new leader and retrying if necessary.

        Raises ConnectionError if there is no leader. Errors that cannot be retried are propagated.
        """
        text = ""
        for _ in range(ATTEMPTS):
            try:
                return work()
            except (redis.RedisError, OSError) as error:
                if not is_retryable(error):
                    raise
                text = str(error) or type(error).__name__
            self.find_leader()
        raise redis.ConnectionError(f"no response after {ATTEMPTS} attempts: {text}")

    def find_leader(self, seconds: float = LEADER_SECONDS) -> None:
        """Poll the nodes until a leader is found, or raise ConnectionError after ``seconds``."""
        deadline = time.monotonic() + seconds
        while not any(self._leads(address) for address in self._leader_first()):
            if time.monotonic() > deadline:
                raise redis.ConnectionError(self._why_no_leader())
            time.sleep(PAUSE_SECONDS)

    def _leader_first(self) -> list[Place]:
        return sorted(self._names, key=lambda address: address != self._leader)

    def _leads(self, address: Place) -> bool:
        """Check whether a node is the leader, and if so, route future calls to it.

        The check is a read, which only succeeds on a leader that can reach a majority. Raises
        RedisError for errors unrelated to leadership.
        """
        try:
            self._probes[address].exists(keys.REGISTRY)
            ahead = self._clock_ahead(address)
        except (redis.RedisError, OSError) as error:
            if is_retryable(error):
                return False
            raise
        self._leader, self._ahead = address, ahead
        return True

    def cluster(self, info: dict[str, Any]) -> RaftFacts:
        """Summarize the leader's `INFO raft` output.

        The result has the form {"leader", "term", "nodes": {name: state}}. Nodes that have not
        joined the cluster have the state "no member".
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
        """Return a node's ID from the leader's `INFO raft` output, or None if it is not listed."""
        ids = {self._names.get(address): row["id"] for address, row in _members(info).items()}
        return ids.get(name)

    def _why_no_leader(self) -> str:
        errors = {name: self._ping_error(address) for address, name in self._names.items()}
        silent = [name for name, error in errors.items() if error]
        if not silent:
            return "no leader has been elected, although all nodes are reachable"
        verb = "is" if len(silent) == 1 else "are"
        cause = next((f". {e}" for e in errors.values() if isinstance(e, CertificateError)), "")
        return (
            f"the cluster has no leader, and {len(silent)} of {len(self._names)} nodes {verb}"
            f" unreachable ({', '.join(silent)}){cause}"
        )

    def _ping_error(self, address: Place) -> Exception | None:
        try:
            self._probes[address].ping()
        except (redis.RedisError, OSError) as error:
            return error
        return None

    def close(self) -> None:
        for client in (*self._clients.values(), *self._probes.values()):
            client.connection_pool.disconnect()


def _members(info: dict[str, Any]) -> dict[Place, dict[str, Any]]:
    """Return the peers listed in a node's `INFO raft` output, keyed by address."""
    rows = [row for row in info.values() if isinstance(row, dict) and "addr" in row]
    return {(row["addr"], row["port"]): row for row in rows}


def is_retryable(error: Exception) -> bool:
    """Return True if the call might succeed on another node or after a delay."""
    if isinstance(error, (redis.ConnectionError, redis.TimeoutError, OSError)):
        # A wrong password is a ConnectionError too.
        return not isinstance(error, redis.AuthenticationError)
    code = getattr(error, "status_code", None) or str(error)
    return isinstance(error, redis.exceptions.MovedError) or code.startswith(RETRY_ERRORS)
