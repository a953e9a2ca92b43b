"""Ask the Sentinels which server is the primary."""

from __future__ import annotations

import threading
from typing import Any

import redis
from redis.sentinel import MasterNotFoundError, Sentinel

from wc.backends.redis.replica import options
from wc.core.config import ReplicaAddress

#: How many seconds to wait for one Sentinel before trying the next.
ANSWER_SECONDS = 1.0


class Sentinels(Sentinel):
    """A thread-safe Sentinel client.

    The base class is not thread-safe, because it reorders its list of Sentinels without a lock.
    """

    def __init__(self, addresses: tuple[ReplicaAddress, ...], user: str, password: str) -> None:
        connection_options = options(user, password, ANSWER_SECONDS)
        pairs = [(address.host, address.port) for address in addresses]
        initialize: Any = super().__init__  # only some redis-py versions annotate this
        initialize(pairs, sentinel_kwargs=connection_options)
        self._lock = threading.Lock()

    def discover_master(self, service_name: str) -> tuple[str, int]:
        """Return the primary's address, or raise redis.ConnectionError if none is found."""
        with self._lock:
            try:
                discover: Any = super().discover_master
                ip, port = discover(service_name)
            except MasterNotFoundError:
                raise redis.ConnectionError(
                    "The Sentinels cannot find a reachable primary. Either a failover is in"
                    " progress, or too few servers are up to start one."
                ) from None
            return str(ip), int(port)


def primary(states: dict[str, dict[str, Any]]) -> tuple[str, int] | None:
    """Return the primary's address according to the most up-to-date Sentinel.

    ``states`` contains the replies to SENTINEL MASTER. Return None if there are no replies.
    """
    if not states:
        return None
    newest = max(states.values(), key=lambda state: int(state["config-epoch"]))
    return str(newest["ip"]), int(newest["port"])


def silent(servers: tuple[ReplicaAddress, ...], user: str, password: str) -> list[str]:
    """Return the names of the servers that do not respond to a ping."""
    names = []
    for server in servers:
        connection_options = options(user, password, ANSWER_SECONDS)
        with redis.Redis(server.host, server.port, **connection_options) as client:
            try:
                client.ping()
            except (redis.RedisError, OSError):
                names.append(server.name)
    return names


def states(
    addresses: tuple[ReplicaAddress, ...], service: str, user: str, password: str
) -> dict[str, dict[str, Any]]:
    """Return each reachable Sentinel's view of the primary, keyed by host name."""
    answers = {}
    for address in addresses:
        connection_options = options(user, password, ANSWER_SECONDS)
        with redis.Redis(address.host, address.port, **connection_options) as client:
            try:
                masters: Any = client.sentinel_masters()
            except (redis.RedisError, OSError):
                continue
        if service in masters:
            answers[address.name] = masters[service]
    return answers
