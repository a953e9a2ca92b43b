"""The inventory settings that the word count reads on the hosts.

A setting is declared only here. The inventory validates it, provisioning writes it to wc.json under
the attribute's name, and `Config` inherits it. Every `fab` command imports this module, so it must
avoid slow imports.
"""

from dataclasses import dataclass
from typing import Annotated, NamedTuple


class Key(NamedTuple):
    """A setting's place in the inventory, as "table.key", and its valid values.

    Give the range of an integer (`between`), the minimum of a size (`min_bytes`) or the `choices`
    for a string. A key with none of these is a boolean. If `computed` is set, the default in an
    inventory depends on other settings (see provision/inventory/inventory_file.py).
    """

    path: str
    between: tuple[int, int] | None = None
    min_bytes: int = 0
    choices: tuple[str, ...] = ()
    computed: bool = False


@dataclass(frozen=True, kw_only=True)
class HostSettings:
    """The settings that are the same on all hosts. The manual shows their `#:` comments."""

    #: How the counts are replicated: on independent servers that merge a CRDT (`"crdt"`), on one
    #: server (`"single"`), by Redis Sentinel (`"wait"`) or by RedisRaft (`"raft"`).
    replication: Annotated[
        str, Key("redis.replication", choices=("crdt", "single", "wait", "raft"))
    ] = "crdt"
    #: How many seconds to wait before compacting a finished job.
    compact_after_seconds: Annotated[float, Key("redis.compact_after", between=(0, 86400))] = 30
    #: Compact a running job when one host's counts, compacted or not, reach this size.
    compact_bytes: Annotated[int, Key("redis.compact_bytes", min_bytes=1 << 20)] = 80 << 20
    #: How often, in seconds, each host compares the replicas. 0 turns background repair off.
    repair_interval_seconds: Annotated[
        float, Key("repair.interval_seconds", between=(0, 86400))
    ] = 5
    #: The bandwidth limit for background repair on each host.
    repair_bytes_per_second: Annotated[int, Key("repair.bytes_per_second", min_bytes=1)] = 8 << 20
    #: The number of workers on each host.
    workers_per_host: Annotated[int, Key("workers.per_host", between=(1, 256))] = 2
    #: The number of workers per host that a stream can scale up to. The default is `per_host`.
    workers_most: Annotated[int, Key("workers.max_per_host", between=(1, 256), computed=True)] = 2
    #: How many seconds a worker can be unresponsive before other workers take over its splits.
    lease_seconds: Annotated[float, Key("workers.lease_seconds", between=(1, 3600))] = 5
    #: How many times to try a split before it fails.
    max_deliveries: Annotated[int, Key("workers.max_deliveries", between=(1, 1000))] = 10
    #: The number of replicas that must acknowledge a commit. The default is 1, or a majority of the
    #: servers in `wait` mode.
    write_quorum: Annotated[int, Key("workers.write_quorum", between=(1, 64), computed=True)] = 1
    #: Whether all hosts see the same files. If so, each file is counted once, and any host can
    #: count it. The default is true for local hosts, and false for SSH hosts.
    shared_files: Annotated[bool, Key("job.shared_files", computed=True)] = False
    #: How many seconds a host can be unreachable, or reject writes, before other hosts take over
    #: its splits.
    adopt_after_seconds: Annotated[float, Key("job.adopt_after", between=(1, 86400))] = 10
