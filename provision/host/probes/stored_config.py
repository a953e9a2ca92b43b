"""What provisioning needs to know about the wc.json that a host has now.

The file may be missing or damaged, so every key is optional.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class ServerAddress:
    """Where a Redis server or a Sentinel listens. `host` is the name of its host."""

    host: str
    address: str
    port: int

    @classmethod
    def decode(cls, server: Mapping[str, Any]) -> ServerAddress:
        return cls(server.get("host", ""), server.get("address", ""), server.get("port", 0))


@dataclass(frozen=True)
class StoredConfig:
    """The contents of a host's wc.json. The defaults stand for a host that has no such file."""

    replication: str = "crdt"
    servers: tuple[ServerAddress, ...] = ()
    sentinels: tuple[ServerAddress, ...] = ()
    has_tls: bool = False
    #: Whether the host's driver may ask for more workers than those that always run.
    can_scale: bool = False
    #: The whole file, including the keys that have no field here.
    settings: Mapping[str, object] = field(default_factory=dict)

    @classmethod
    def decode(cls, settings: Mapping[str, Any]) -> StoredConfig:
        always_running = settings.get("workers_per_host")
        at_most = settings.get("workers_most")
        return cls(
            replication=settings.get("replication", "crdt"),
            servers=_decode_addresses(settings.get("servers")),
            sentinels=_decode_addresses(settings.get("sentinels")),
            has_tls="tls" in settings,
            can_scale=at_most != always_running,
            settings=settings,
        )

    def has_redis_on(self, host: str) -> bool:
        return any(server.host == host for server in self.servers)

    def changed_keys(self, other: StoredConfig) -> set[str]:
        """Return the keys whose values differ between the two files."""
        keys = self.settings.keys() | other.settings.keys()
        return {key for key in keys if self.settings.get(key) != other.settings.get(key)}


def _decode_addresses(servers: Any) -> tuple[ServerAddress, ...]:
    """Decode a list of servers, and ignore whatever does not have the expected shape."""
    if not isinstance(servers, list):
        return ()
    return tuple(ServerAddress.decode(server) for server in servers if isinstance(server, dict))
