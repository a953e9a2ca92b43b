"""Find the leader of a Raft cluster and route calls to it.

A follower replies with MOVED and the leader's address, with CLUSTERDOWN if there is no leader, or
with LOADING or NOCLUSTER during startup. A leader that is cut off from the other nodes does not
reply at all. In each of these cases, or if the connection is lost, the client finds the current
leader and retries there. The first attempt may have taken effect, so calls must be idempotent.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from math import inf
from typing import Any, TypeVar

import redis
from redis.client import Pipeline

from faultline_common.waiting import Deadline
from wc.backends.backend_types import Argument
from wc.backends.raft.node_info import NodeInfo
from wc.backends.redis import keys
from wc.backends.redis.replica import PoolOptions
from wc.backends.redis.server_info import Endpoint
from wc.backends.redis.tls_connection import CertificateError, Connection
from wc.crdt.guarded_client import NO_ANSWER
from wc.host.config import ReplicaAddress
from wc.protocol.host_state import RaftFacts

T = TypeVar("T")

#: How many seconds a call waits for a leader. An election takes 1 s, and a split vote adds another.
LEADER_SECONDS = 8.0
#: The timeout for a leadership probe, in seconds.
PROBE_SECONDS = 1.0
#: The delay between rounds of probes, in seconds.
PAUSE_SECONDS = 0.05
#: How long a reading of the leader's clock is used, in seconds.
CLOCK_SECONDS = 0.1
#: The maximum number of attempts per call. The leader is looked up before each retry.
ATTEMPTS = 5

#: Error codes that trigger a retry, either on another node or after a delay.
RETRY_ERRORS = ("MOVED", "CLUSTERDOWN", "LOADING", "NOCLUSTER", "NOTLEADER", "TIMEOUT")


def for_raft(command: Sequence[Any], now: Callable[[], float]) -> Sequence[Argument]:
    """Rewrite a Redis function call for Raft, leaving other commands unchanged.

    The current time becomes the first argument (lua/clock_argument.lua), and the hashes that hold
    the queues' entries are added to the keys (lua/queue_sorted_sets.lua).
    """
    if command[0] not in ("FCALL", "FCALL_RO"):
        return command

    call, function, key_count, *keys_and_args = command
    key_names = keys_and_args[: int(key_count)]
    args = keys_and_args[int(key_count) :]

    queues = [name for name in key_names if keys.is_queue(name)]
    key_names += [keys.entries_of(queue) for queue in queues]
    timestamp = f"{now():.6f}"
    return [call, function, len(key_names), *key_names, timestamp, *args]


class NodeClient(redis.Redis):
    """A client for one node. Each pipeline is a transaction, stored as one Raft log entry."""

    def __init__(self, now: Callable[[], float], **options: Any) -> None:
        self._now = now
        super().__init__(**options)

    def execute_command(self, *args: Any, **options: Any) -> Any:
        return super().execute_command(*for_raft(args, self._now), **options)  # type: ignore[no-untyped-call]

    def pipeline(self, transaction: bool = True, shard_hint: str | None = None) -> Pipeline:  # noqa: ARG002
        return super().pipeline(True, shard_hint)


class Nodes:
    """Clients for every node in the cluster.

    ``options`` are passed to each connection and must not include the address.
    """

    def __init__(self, nodes: Sequence[ReplicaAddress], options: PoolOptions) -> None:
        self._names = {(node.host, node.port): node.name for node in nodes}
        self._clients = {address: self._client(address, options) for address in self._names}

        probe_options = options.copy()
        probe_options["socket_timeout"] = PROBE_SECONDS
        probe_options["socket_connect_timeout"] = PROBE_SECONDS
        self._probes = {address: self._client(address, probe_options) for address in self._names}

        self._leader = next(iter(self._names))  # a guess, until a call fails
        self._clock_offset = 0.0  # how far the leader's clock is ahead of our monotonic one
        self._clock_read_at = -inf

    def _client(self, address: Endpoint, options: PoolOptions) -> NodeClient:
        host, port = address
        pool = redis.ConnectionPool(Connection, host=host, port=port, **options)
        return NodeClient(self.now, connection_pool=pool)

    @property
    def leader(self) -> NodeClient:
        """The client for the last known leader."""
        return self._clients[self._leader]

    @property
    def leader_address(self) -> str:
        host, port = self._leader
        return f"{host}:{port}"

    def client(self, name: str) -> NodeClient:
        """Return the client for the named node, whether or not it is the leader."""
        return self._clients[self._address_of(name)]

    def _address_of(self, name: str) -> Endpoint:
        return next(address for address in self._names if self._names[address] == name)

    def now(self) -> float:
        """Return the time on the leader's clock, in seconds.

        All hosts use this clock, so that clock skew does not affect leases. They read it again
        every CLOCK_SECONDS, so that they all follow a step at about the same time.
        """
        if time.monotonic() - self._clock_read_at > CLOCK_SECONDS:
            self._read_clock(self._leader)
        return time.monotonic() + self._clock_offset

    def _read_clock(self, address: Endpoint) -> None:
        """Measure how far a node's clock is ahead of our monotonic one."""
        sent_at = time.monotonic()
        seconds, microseconds = self._probes[address].time()
        halfway = (sent_at + time.monotonic()) / 2
        self._clock_offset = seconds + microseconds / 1e6 - halfway
        self._clock_read_at = time.monotonic()

    def call(self, work: Callable[[], T]) -> T:
        """Run ``work`` against the leader, finding the new leader and retrying if necessary.

        Raises ConnectionError if there is no leader. Errors that cannot be retried are propagated.
        """
        last_error = ""
        for _ in range(ATTEMPTS):
            try:
                return work()
            except (redis.RedisError, OSError) as error:
                if not is_retryable(error):
                    raise
                last_error = str(error) or type(error).__name__
            self.find_leader()
        raise redis.ConnectionError(f"no response after {ATTEMPTS} attempts: {last_error}")

    def find_leader(self, seconds: float = LEADER_SECONDS) -> None:
        """Poll the nodes until a leader is found, or raise ConnectionError after ``seconds``."""
        # A round of probes can take seconds, so unlike `attempts`, add none after the deadline.
        deadline = Deadline(seconds)
        while not any(self._leads(address) for address in self._leader_first()):
            if deadline.has_passed:
                raise redis.ConnectionError(self._why_no_leader())
            time.sleep(PAUSE_SECONDS)

    def _leader_first(self) -> list[Endpoint]:
        return sorted(self._names, key=lambda address: address != self._leader)

    def _leads(self, address: Endpoint) -> bool:
        """Check whether a node is the leader, and if so, route future calls to it.

        The check is a read, which only succeeds on a leader that can reach a majority. Raises
        RedisError for errors unrelated to leadership.
        """
        try:
            self._probes[address].exists(keys.REGISTRY)
            self._read_clock(address)
        except (redis.RedisError, OSError) as error:
            if is_retryable(error):
                return False
            raise

        self._leader = address
        return True

    def cluster(self, leader_info: NodeInfo) -> RaftFacts:
        """Summarize the cluster as the leader sees it."""
        states = {}
        for address, name in self._names.items():
            if address == self._leader:
                states[name] = "leads"
            elif address in leader_info.peers:
                states[name] = leader_info.peers[address].describe()
            else:
                states[name] = "no member"
        return {"leader": self._names[self._leader], "term": leader_info.term, "nodes": states}

    def damage(self, name: str) -> str:
        """Return why a host's node cannot recover its data without help, or "" if it can."""
        if name not in self._names.values():
            return ""

        try:
            node = NodeInfo.read(self._probes[self._address_of(name)])
            if node.state == "uninitialized":
                return "The Raft node has no data, and must join the cluster again."
            leader = NodeInfo.read(self._probes[self._leader])
        except (redis.RedisError, OSError):  # a node that is down is reported elsewhere
            return ""

        if leader.is_leader and node.has_lost_entries(leader):
            return "The Raft node has lost the end of its log, and cannot catch up."
        return ""

    def member_id(self, name: str, leader_info: NodeInfo) -> int | None:
        """Return the ID under which the leader knows a node, or None if it is not a member."""
        for address, peer in leader_info.peers.items():
            if self._names.get(address) == name:
                return peer.id
        return None

    def _why_no_leader(self) -> str:
        """Ping the nodes, and return an error message that names those that are unreachable."""
        errors = {name: self._ping_error(address) for address, name in self._names.items()}
        unreachable = [name for name, error in errors.items() if error]
        if not unreachable:
            return "no leader has been elected, although all nodes are reachable"

        verb = "is" if len(unreachable) == 1 else "are"
        message = (
            f"the cluster has no leader, and {len(unreachable)} of {len(self._names)} nodes {verb}"
            f" unreachable ({', '.join(unreachable)})"
        )
        for error in errors.values():
            if isinstance(error, CertificateError):  # a certificate error includes advice
                return f"{message}. {error}"
        return message

    def _ping_error(self, address: Endpoint) -> Exception | None:
        try:
            self._probes[address].ping()
        except (redis.RedisError, OSError) as error:
            return error
        return None

    def close(self) -> None:
        for client in (*self._clients.values(), *self._probes.values()):
            client.connection_pool.disconnect()


def is_retryable(error: Exception) -> bool:
    """Return True if the call might succeed on another node or after a delay."""
    if isinstance(error, redis.AuthenticationError):  # a subclass of ConnectionError
        return False
    if isinstance(error, (*NO_ANSWER, redis.exceptions.MovedError)):
        return True

    # redis-py moves the codes that it knows from the start of the message to `status_code`.
    code = getattr(error, "status_code", None) or str(error)
    return code.startswith(RETRY_ERRORS)
