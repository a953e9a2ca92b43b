"""The replication modes, and the replicas that each mode opens.

In crdt mode every server is a replica, and the servers know nothing of each other. The other modes
have one replica, made of one or more servers. All modes offer the same calls.
"""

from __future__ import annotations

from collections.abc import Callable

from wc.backends.raft.replica import RaftReplica
from wc.backends.redis.replica import Replica, server
from wc.backends.sentinel.replica import SentinelReplica
from wc.core.config import Config, ConfigError


def _servers(config: Config, user: str) -> list[Replica]:
    password = config.password(user)
    return [server(address, user, password, config.cuts) for address in config.replicas]


def _raft(config: Config, user: str) -> list[Replica]:
    name = config.replicas[0].name
    return [RaftReplica(name, config.servers, user, config.password(user))]


_MODES: dict[str, Callable[[Config, str], list[Replica]]] = {
    "crdt": _servers,
    "single": _servers,
    "wait": lambda config, user: [SentinelReplica(config, user)],
    "raft": _raft,
}

#: Seconds for which a command waits until the only replica takes writes: a server may be restarting
#: or, on a busy machine, a failover may be under way. (Long-running programs retry by themselves.)
WRITE_TIMEOUT = {"crdt": 0.0, "single": 5.0, "wait": 15.0, "raft": 5.0}


def open_replicas(config: Config, user: str) -> list[Replica]:
    """Open all replicas as the Redis user ``user``; the own host's replica comes first."""
    return sorted(_MODES[config.replication](config, user), key=lambda r: r.name != config.host)


def own_replica(config: Config) -> Replica:
    """Open a host's own replica, or the cluster's only one if the host has none."""
    return open_replicas(config, "driver")[0]


def own_server(config: Config, user: str) -> Replica:
    """Open a host's own Redis server, in any mode. Raises ConfigError if the host has none."""
    for address in config.servers or config.replicas:
        if address.name == config.host:
            return server(address, user, config.password(user))
    raise ConfigError(f"Host {config.host} does not run a Redis server.")
