"""The parts of Redis's INFO reply that faultline uses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
import redis

from wc.protocol.host_state import RaftFacts

#: A server's host and port.
Endpoint = tuple[str, int]


class ServerInfo(msgspec.Struct, frozen=True):
    """A reply to INFO, with the field names that Redis's manual uses.

    A field keeps its default if its section was not requested, or if it does not apply to the
    server. For example, only a replica reports `master_link_status`.
    """

    # The server and its memory.
    run_id: str = ""  # a random ID that changes with every restart
    redis_version: str = ""
    valkey_version: str | None = None
    uptime_in_seconds: int = 0
    connected_clients: int = 0
    used_memory: int = 0
    maxmemory: int = 0  # 0 means no limit
    number_of_functions: int = 0

    # Persistence.
    loading: int | None = None
    latest_fork_usec: int = 0
    rdb_saves: int = 0
    rdb_last_save_time: int = 0
    rdb_changes_since_last_save: int = 0
    rdb_bgsave_in_progress: int = 0
    rdb_last_bgsave_status: str = ""
    aof_enabled: int = 0
    aof_rewrite_in_progress: int = 0
    aof_rewrite_scheduled: int = 0
    aof_last_bgrewrite_status: str = ""

    # Replication.
    role: str = ""
    master_host: str = ""
    master_port: int = 0
    master_link_status: str = ""
    master_link_down_since_seconds: int = 0
    master_repl_offset: int = 0
    slave_priority: int = 0  # Sentinel never promotes a replica whose priority is 0

    #: The number of keys in all databases.
    key_count: int = 0
    #: The replication offset of each replica that is connected to this server, in bytes.
    replica_offsets: dict[Endpoint, int] = {}
    #: The state of the cluster, if the server is a Raft leader (see RaftReplica.server).
    raft: RaftFacts | None = None

    @classmethod
    def read(cls, client: redis.Redis, *sections: str) -> ServerInfo:
        """Ask a server for some sections of its INFO, or for the default ones."""
        return cls.decode(client.info(*sections))

    @classmethod
    def decode(cls, reply: Mapping[str, Any]) -> ServerInfo:
        """Convert the dictionary that redis-py makes of an INFO reply."""
        # Databases and replicas each have a numbered line, such as `db0:keys=5,expires=0`.
        rows = {name: value for name, value in reply.items() if isinstance(value, dict)}
        databases = [row for name, row in rows.items() if _is_numbered(name, "db")]
        replicas = [row for name, row in rows.items() if _is_numbered(name, "slave")]

        fields = {name: reply[name] for name in cls.__struct_fields__ if name in reply}
        return cls(
            **fields,
            key_count=sum(database["keys"] for database in databases),
            replica_offsets={(row["ip"], row["port"]): row["offset"] for row in replicas},
        )

    @property
    def version(self) -> str:
        """The version of Redis or Valkey. Valkey also reports the Redis version that it matches."""
        return self.redis_version if self.valkey_version is None else self.valkey_version

    @property
    def size(self) -> int:
        """The number of keys and functions on the server."""
        return self.key_count + self.number_of_functions

    @property
    def has_loaded(self) -> bool:
        """True if the server says that it has loaded its data, so that ``size`` can be trusted."""
        return self.loading == 0

    @property
    def has_data(self) -> bool:
        return self.size > 0

    @property
    def is_primary(self) -> bool:
        return self.role == "master"

    @property
    def is_linked(self) -> bool:
        """True if this is a replica that has copied its primary's data and is still connected."""
        return self.master_link_status == "up"

    @property
    def is_forked(self) -> bool:
        """True while a child process is saving a snapshot or rewriting the append-only file."""
        return bool(self.rdb_bgsave_in_progress or self.aof_rewrite_in_progress)

    @property
    def is_rewrite_pending(self) -> bool:
        """True if the append-only file is being rewritten, or is about to be."""
        return bool(self.aof_rewrite_in_progress or self.aof_rewrite_scheduled)


def _is_numbered(name: str, prefix: str) -> bool:
    return name.startswith(prefix) and name.removeprefix(prefix).isdigit()
