"""Present a Raft cluster as a single replica.

Raft mode has its own client and queue, because RedisRaft has no streams and its functions cannot
read the clock.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar, cast

import msgspec
import redis

from faultline_common import host_speed
from faultline_common.waiting import attempts
from wc.backends.raft.node_info import NodeInfo
from wc.backends.raft.nodes import CLOCK_SECONDS, NodeClient, Nodes, for_raft
from wc.backends.redis import functions, keys
from wc.backends.redis.job_registry import JobRegistry
from wc.backends.redis.replica import ANSWER_SECONDS, Replica, error_message, options
from wc.backends.redis.server_info import ServerInfo
from wc.backends.redis.work_queue import WorkQueue, queued_at
from wc.crdt.guarded_client import Guard, GuardedPipeline, GuardedRedis
from wc.host.config import Config, ReplicaAddress, TLSFiles
from wc.protocol.host_state import RaftFacts

T = TypeVar("T")

#: How often to poll the wake-up counter, in seconds. Each read makes the leader contact its peers.
POLL_SECONDS = 0.1


class RaftPipeline(GuardedPipeline):
    """A pipeline that sends its commands to the leader and retries if the leader changes."""

    nodes: Nodes

    def _prepare(self, commands: list[Any]) -> None:
        self.command_stack = [
            (for_raft(args, self.nodes.now), options) for args, options in commands
        ]
        self.connection_pool = self.nodes.leader.connection_pool


class RaftRedis(GuardedRedis):
    """A Redis client that sends commands to the leader and retries if the leader changes."""

    pipelines = RaftPipeline

    def __init__(self, guard: Guard, nodes: Nodes) -> None:
        self.guard = guard
        self.nodes = nodes
        redis.Redis.__init__(self, connection_pool=nodes.leader.connection_pool)

    @property
    def unguarded(self) -> NodeClient:  # type: ignore[override]
        """A client for the leader that bypasses the circuit breaker and error handling.

        Use it only inside a call that has already passed through the circuit breaker.
        """
        return self.nodes.leader

    def execute_command(self, *args: Any, **options: Any) -> Any:
        return self.guard(lambda: self.nodes.leader.execute_command(*args, **options))

    def pipeline(self, transaction: bool = True, shard_hint: str | None = None) -> RaftPipeline:  # noqa: ARG002
        """Return a pipeline that is always a transaction, and so becomes one Raft log entry."""
        pipeline = cast(RaftPipeline, super().pipeline(True, shard_hint))
        pipeline.nodes = self.nodes
        return pipeline


class RaftJobRegistry(JobRegistry):
    """The job registry for RedisRaft.

    RedisRaft does not support streams, so idle workers poll a counter to detect new work.
    """

    def wake(self, job: str) -> None:  # noqa: ARG002
        self._redis.incr(keys.WAKE)

    def wait(self, seconds: float, since: bytes) -> bytes:
        for _ in attempts(seconds, host_speed.scaled(POLL_SECONDS)):
            count: bytes = self._redis.get(keys.WAKE) or b"0"
            if count != since:
                break
        return count


class RaftWorkQueue(WorkQueue):
    """A work queue built on sorted sets and hashes (see lua/queue_sorted_sets.lua)."""

    def backlog(self, origin: str) -> int:
        return int(self._redis.zcard(self.keys.tasks(origin)))

    def oldest(self, origin: str) -> float:
        entries = self._redis.hkeys(self.keys.entries(origin))
        if not entries:
            return 0.0
        first_queued_at = min(queued_at(entry) for entry in entries)
        return max(0.0, self.time() - first_queued_at)

    def discard_latencies(self, origins: Sequence[str]) -> None:
        time.sleep(CLOCK_SECONDS)  # until then, other clients may still pass the old time
        super().discard_latencies(origins)


class RaftReplica(Replica):
    """A replica backed by a Raft cluster, available as long as a majority of nodes are up."""

    library = functions.SORTED_SETS

    def __init__(
        self,
        name: str,
        nodes: Sequence[ReplicaAddress],
        user: str,
        password: str,
        tls: TLSFiles | None = None,
    ) -> None:
        pool_options = options(user, password, ANSWER_SECONDS)
        pool_options["tls"] = tls
        self.nodes = Nodes(nodes, pool_options)

        # The base class makes a client for one server. Replace it with one that follows the leader.
        super().__init__(name, user, pools=lambda _seconds: self.nodes.leader.connection_pool)
        self.client = RaftRedis(self._guard, self.nodes)

    def release_memory(self) -> None:
        """Do nothing, because the Raft nodes are built without jemalloc."""

    def queue(self, job: str) -> WorkQueue:
        return RaftWorkQueue(self.client, job, self.name)

    @property
    def registry(self) -> JobRegistry:
        return RaftJobRegistry(self.client)

    def check(self) -> None:
        if self.breaker.closed:
            try:
                self.nodes.find_leader()
            except (redis.RedisError, OSError) as error:
                self.breaker.failed(error_message(error))

    def server(self) -> ServerInfo:
        """Return the leader's INFO output, including the state of the cluster."""
        cluster = self._guard(self._describe_cluster)
        return msgspec.structs.replace(super().server(), role="leader", raft=cluster)

    def _describe_cluster(self) -> RaftFacts:
        # Every node responds to INFO, but only a leader with a majority can serve a read.
        self.nodes.leader.exists(keys.REGISTRY)
        info = NodeInfo.read(self.nodes.leader)
        if not info.is_leader:  # it has just been deposed
            raise redis.ResponseError("NOTLEADER")
        return self.nodes.cluster(info)

    def damage(self, host: str) -> str:
        return self.nodes.damage(host)

    def close(self) -> None:
        super().close()
        self.nodes.close()

    def write_error(self) -> str:
        try:
            self.nodes.find_leader(seconds=0)
        except (redis.RedisError, OSError) as error:
            return error_message(error)
        return super().write_error()

    def _with_library(self, round_trip: Callable[[], T]) -> T:
        attempt = partial(super()._with_library, round_trip)
        return self.nodes.call(attempt)


def open_replica(config: Config, user: str) -> RaftReplica:
    """Connect to the cluster's Raft nodes as the given Redis user."""
    name = config.replicas[0].name
    return RaftReplica(name, config.servers, user, config.password(user), config.tls)
