"""Ask the Sentinels which server is the primary, and read their setup from servers.json."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
import redis

from wc.backends.redis.replica import PoolOptions, options
from wc.backends.redis.server_info import Endpoint, ServerInfo
from wc.backends.redis.tls_connection import CertificateError, Connection
from wc.host.config import ReplicaAddress, TLSFiles

#: How many seconds to wait for one Sentinel before trying the next.
ANSWER_SECONDS = 1.0
#: The Redis user that servers and Sentinels use to talk to each other.
USER = "peer"


@dataclass(frozen=True)
class Login:
    """The credentials for connecting to the cluster's servers and Sentinels."""

    user: str
    password: str = field(repr=False)
    tls: TLSFiles | None

    def options(self, seconds: float) -> PoolOptions:
        """Return the options for a pool whose connections time out after ``seconds``."""
        return options(self.user, self.password, seconds) | {"tls": self.tls}

    def client(self, address: ReplicaAddress) -> redis.Redis:
        """Return a client for sending quick queries to one server or Sentinel."""
        pool = redis.ConnectionPool(
            Connection, host=address.host, port=address.port, **self.options(ANSWER_SECONDS)
        )
        return redis.Redis.from_pool(pool)


class SentinelState(msgspec.Struct, frozen=True):
    """What one Sentinel believes about the primary."""

    primary: Endpoint
    #: The number of the configuration, which grows with every failover.
    epoch: int
    is_primary_up: bool = True
    #: How long the Sentinel has considered the primary to be down, in seconds.
    down_seconds: float = 0.0
    is_failing_over: bool = False

    @classmethod
    def read(cls, sentinel: redis.Redis, service: str) -> SentinelState | None:
        """Ask a Sentinel about a service. Return None if it does not monitor that service."""
        services: Any = sentinel.sentinel_masters()
        reply = services.get(service)
        if not reply:
            return None

        # "sdown" is this Sentinel's own opinion, and "odown" is that of a quorum.
        is_down = reply["is_sdown"] or reply["is_odown"]
        return cls(
            primary=(str(reply["ip"]), int(reply["port"])),
            epoch=int(reply["config-epoch"]),
            is_primary_up=reply["is_master"] and not is_down,
            down_seconds=int(reply.get("s-down-time", 0)) / 1000,
            is_failing_over="failover_in_progress" in reply["flags"],
        )


#: The state of each Sentinel that has responded, by host name.
States = Mapping[str, SentinelState]


class Sentinels:
    """Finds the primary for a SentinelConnectionPool.

    Unlike redis-py's Sentinel class, this one is thread-safe and reports certificate errors.
    """

    def __init__(self, addresses: tuple[ReplicaAddress, ...], login: Login) -> None:
        self._clients = [login.client(address) for address in addresses]
        self._lock = threading.Lock()

    def discover_master(self, service_name: str) -> Endpoint:
        """Return the primary's address, or raise redis.ConnectionError if none is found."""
        reason = (
            "The Sentinels cannot find a reachable primary. Either a failover is in"
            " progress, or too few servers are up to start one."
        )
        with self._lock:
            for index, client in enumerate(self._clients):
                try:
                    state = SentinelState.read(client, service_name)
                except (redis.ConnectionError, redis.TimeoutError) as error:
                    if isinstance(error, CertificateError):
                        reason = str(error)
                    continue

                if state and state.is_primary_up:
                    # Ask this Sentinel first next time.
                    del self._clients[index]
                    self._clients.insert(0, client)
                    return state.primary
        raise redis.ConnectionError(reason)


def primary(states: States) -> Endpoint | None:
    """Return the primary according to the most up-to-date Sentinel, or None if none responded."""
    if not states:
        return None
    newest = max(states.values(), key=lambda state: state.epoch)
    return newest.primary


def server_info(server: ReplicaAddress, login: Login) -> ServerInfo | None:
    """Return a server's INFO, or None if it is unreachable or has not loaded its data."""
    with login.client(server) as client:
        try:
            info = ServerInfo.read(client)
        except (redis.RedisError, OSError):
            return None
    return info if info.has_loaded else None


def silent(servers: tuple[ReplicaAddress, ...], login: Login) -> list[str]:
    """Return the names of the servers that do not respond to a ping."""
    names = []
    for server in servers:
        with login.client(server) as client:
            try:
                client.ping()
            except (redis.RedisError, OSError):
                names.append(server.name)
    return names


def states(addresses: tuple[ReplicaAddress, ...], service: str, login: Login) -> States:
    """Return each reachable Sentinel's view of the primary, keyed by host name."""
    by_host = {}
    for address in addresses:
        with login.client(address) as client, suppress(redis.RedisError, OSError):
            if state := SentinelState.read(client, service):
                by_host[address.name] = state
    return by_host


class Setup(msgspec.Struct, frozen=True):
    """The contents of servers.json.

    ``service`` is the Sentinel service name and ``program`` is the path to the Redis executable.
    The ``etc`` directory holds the provisioned configuration files, ``work`` holds the live ones,
    and ``data`` holds Redis's data. A failover starts when ``quorum`` Sentinels have not heard from
    the primary for ``down_after`` seconds.
    """

    service: str
    host: str
    etc: Path
    work: Path
    data: Path
    secret: Path
    quorum: int
    servers: tuple[ReplicaAddress, ...]
    sentinels: tuple[ReplicaAddress, ...]
    program: str = "redis-server"
    down_after: float = 2.0
    tls: TLSFiles | None = None

    @classmethod
    def read(cls, path: Path) -> Setup:
        """Load the settings from a file. Raises OSError or ValueError on failure."""
        return msgspec.json.decode(path.read_bytes(), type=cls, dec_hook=lambda _, path: Path(path))

    @property
    def local_server(self) -> ReplicaAddress:
        return next(server for server in self.servers if server.name == self.host)

    @property
    def other_servers(self) -> tuple[ReplicaAddress, ...]:
        return tuple(server for server in self.servers if server != self.local_server)

    def password(self) -> str:
        return self.secret.read_text().strip()

    def login(self) -> Login:
        return Login(USER, self.password(), self.tls)
