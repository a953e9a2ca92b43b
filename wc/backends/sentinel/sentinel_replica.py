"""Present a Sentinel-managed primary and its replicas as a single replica (`wait` mode).

Each new connection asks the Sentinels for the current primary. To the caller, a failover looks like
a server restart. Calls fail for a while, then a probe succeeds and work resumes on the new primary.
A demoted primary rejects writes, which causes the client to disconnect from it.
"""

from __future__ import annotations

import redis
from redis.sentinel import SentinelConnectionPool, SentinelManagedConnection

from wc.backends.backend_types import Command
from wc.backends.redis import keys
from wc.backends.redis.replica import Replica
from wc.backends.redis.result_store import ResultStore
from wc.backends.redis.server_info import Endpoint, ServerInfo
from wc.backends.redis.tls_connection import Connection
from wc.backends.sentinel import sentinels
from wc.backends.sentinel.sentinels import Login, Sentinels
from wc.crdt.guarded_client import GuardedRedis
from wc.errors import Unavailable
from wc.host.config import Config
from wc.protocol.host_state import ServerFacts, ServerRole

#: How many seconds a commit waits for replication. This must be less than the client timeout.
WAIT_SECONDS = 2.0


class _PrimaryConnection(SentinelManagedConnection, Connection):
    """A connection to the current primary, with TLS if the cluster uses it."""


class SentinelReplica(Replica):
    """The Redis servers on all hosts, as one replica that is named after the first host."""

    #: The maximum delay between probes, in seconds. It is short to resume quickly after a failover.
    longest_pause = 0.5

    def __init__(self, config: Config, user: str) -> None:
        self._config = config
        self._login = Login(user, config.password(user), config.tls)
        super().__init__(config.replicas[0].name, user, self._open_pool)

    def _open_pool(self, seconds: float) -> redis.ConnectionPool:
        finder = Sentinels(self._config.sentinels, self._login)
        options = self._login.options(seconds)
        return SentinelConnectionPool(
            self._config.cluster, finder, connection_class=_PrimaryConnection, **options
        )

    def job(self, name: str) -> ResultStore:
        servers = len(self._config.servers)
        return _WaitingResultStore(self.client, name, self._config.write_quorum, servers)

    def write_error(self) -> str:
        reason = super().write_error()
        if not reason:
            return ""

        if silent := sentinels.silent(self._config.servers, self._login):
            return f"{reason.rstrip('.')} (no response from {', '.join(silent)})"
        return reason

    def sync_error(self) -> str:
        """Return why this host's server could not take over as the primary, or "" if it could."""
        config = self._config
        local_server = next(server for server in config.servers if server.name == config.host)
        info = sentinels.server_info(local_server, self._login)
        if info is None:
            return f"Redis on {config.host} is not responding."

        # A replica's priority stays 0 until it has caught up (see candidates.py).
        is_eligible_replica = info.is_linked and info.slave_priority != 0
        if not (info.is_primary or is_eligible_replica):
            return f"Redis on {config.host} has not finished copying the primary's data."

        states = sentinels.states(config.sentinels, config.cluster, self._login)
        if config.host not in states:
            return f"The Sentinel on {config.host} is not responding."
        return self.write_error()

    def servers(self) -> list[ServerFacts]:
        """Report each server's role and lag, and whether its Sentinel is responding."""
        config = self._config
        states = sentinels.states(config.sentinels, config.cluster, self._login)
        primary = sentinels.primary(states)
        try:
            primary_info = ServerInfo.read(self.client, "replication")
        except Unavailable:
            primary_info = None

        servers = []
        for server in config.servers:
            role, lag = _role_and_lag((server.host, server.port), primary, primary_info)
            has_sentinel = server.name in states
            servers.append(ServerFacts(host=server.name, role=role, lag=lag, sentinel=has_sentinel))
        return servers


def _role_and_lag(
    server: Endpoint, primary: Endpoint | None, primary_info: ServerInfo | None
) -> tuple[ServerRole, int | None]:
    """Return a server's role and, if it is a replica, how many bytes it is behind the primary.

    ``primary_info`` is None if the primary is unreachable.
    """
    if primary_info is None:
        role: ServerRole = "away" if server == primary else "unknown"
        return role, None
    if server == primary:
        return "primary", None
    if server in primary_info.replica_offsets:
        lag = primary_info.master_repl_offset - primary_info.replica_offsets[server]
        return "replica", lag
    return "away", None


class _WaitingResultStore(ResultStore):
    """A ResultStore whose commits must reach ``quorum`` servers, including the primary.

    Redis's WAIT command returns the number of replicas that have received the connection's last
    write. A duplicate commit writes nothing, so WAIT could count replicas that never received the
    original commit. To prevent this, every commit also writes to the FENCE key. Writes are
    replicated in order, so a replica that has received this write has also received all earlier
    ones.

    A commit that reaches too few replicas is rejected, and the worker can safely retry it.
    """

    def __init__(self, client: GuardedRedis, job: str, quorum: int, servers: int) -> None:
        super().__init__(client, job)
        self._quorum = quorum
        self._servers = servers

    def _send_commit(self, commands: list[Command]) -> list[int]:
        client: GuardedRedis = self._redis
        return client.guarded(lambda unguarded: self._commit_and_wait(unguarded, commands))

    def _commit_and_wait(self, client: redis.Redis, commands: list[Command]) -> list[int]:
        """Run commands in a transaction, wait for the quorum, and return the last command's reply.

        Raises redis.ResponseError if the quorum is not reached in time.
        """
        replicas_needed = self._quorum - 1  # the primary counts too

        # Send MULTI and EXEC explicitly, because WAIT does not block inside a transaction.
        pipe = client.pipeline(transaction=False)
        pipe.execute_command("MULTI")
        for command in commands:
            pipe.execute_command(*command)
        # Even a duplicate commit must write something, so that WAIT has a write to wait for.
        pipe.execute_command("HINCRBY", keys.FENCE, "commits", 1)
        pipe.execute_command("EXEC")
        pipe.execute_command("WAIT", replicas_needed, int(WAIT_SECONDS * 1000))
        *_, transaction_replies, replicas_reached = pipe.execute()

        for reply in transaction_replies:
            if isinstance(reply, Exception):
                raise reply
        if replicas_reached < replicas_needed:
            raise redis.ResponseError(
                f"NOREPLICAS Only {replicas_reached + 1} of {self._servers} servers acknowledged"
                f" the commit within {WAIT_SECONDS:g} s, but the write quorum is {self._quorum}."
            )

        *_, commit_reply, _fence_reply = transaction_replies
        return list(commit_reply)
