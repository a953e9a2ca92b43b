"""Open the right kind of replica for each replication mode.

In crdt mode, every server is an independent replica that is unaware of the others. The other modes
have a single logical replica backed by one or more servers. The interface is the same in every
mode.
"""

from __future__ import annotations

import socket
from pathlib import Path

from wc import plugins
from wc.backends.redis.replica import Replica, local_server, server
from wc.host.config import Config, ConfigError

#: How many seconds a command waits for the sole replica to accept writes, to allow for a restart or
#: a slow failover. Long-running processes have their own retry loops.
WRITE_TIMEOUT = {"crdt": 0.0, "single": 5.0, "wait": 15.0, "raft": 5.0}


def open_replicas(config: Config, user: str) -> list[Replica]:
    """Open all replicas as the given Redis user, listing this host's replica first."""
    if config.replication not in ("crdt", "single"):
        return [plugins.load(config.replication)(config, user)]

    password = config.password(user)
    local_first = sorted(config.replicas, key=lambda address: address.name != config.host)
    return [server(address, user, password, config.cuts, config.tls) for address in local_first]


def own_replica(config: Config) -> Replica:
    """Connect to this host's replica, or to the shared replica if the cluster has only one."""
    return open_replicas(config, "driver")[0]


def own_server(config: Config, user: str) -> Replica:
    """Connect directly to this host's Redis server. Raises ConfigError if there is none."""
    for address in config.servers:
        if address.name == config.host:
            return server(address, user, config.password(user), tls=config.tls)
    raise ConfigError(f"Host {config.host} does not run a Redis server.")


def admin_server(config: Config) -> Replica:
    """Connect to this host's Redis server as `admin`, through its Unix socket if possible.

    Provisioning must save Redis's data before a restart. The socket works even if the running
    server has an expired certificate, or a different TLS setting from ``config``.
    """
    over_tcp = own_server(config, "admin")
    if not config.data:
        return over_tcp

    path = config.data / "redis/reader.sock"
    if not _is_listening(path):
        return over_tcp
    return local_server(over_tcp.name, path, "admin", config.password("admin"))


def _is_listening(path: Path) -> bool:
    """Return True if a Unix socket accepts a connection without making us wait."""
    try:
        with socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            probe.connect(str(path))
    except OSError:
        return False
    return True
