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
    """The settings that are the same on all hosts. A repair interval of 0 disables repair."""

    replication: Annotated[
        str, Key("redis.replication", choices=("crdt", "single", "wait", "raft"))
    ] = "crdt"
    compact_after_seconds: Annotated[float, Key("redis.compact_after", between=(0, 86400))] = 30
    compact_bytes: Annotated[int, Key("redis.compact_bytes", min_bytes=1 << 20)] = 80 << 20
    repair_interval_seconds: Annotated[
        float, Key("repair.interval_seconds", between=(0, 86400))
    ] = 5
    repair_bytes_per_second: Annotated[int, Key("repair.bytes_per_second", min_bytes=1)] = 8 << 20
    # The normal number of workers per host, and the maximum that a stream can scale up to.
    workers_per_host: Annotated[int, Key("workers.per_host", between=(1, 256))] = 2
    workers_most: Annotated[int, Key("workers.max_per_host", between=(1, 256), computed=True)] = 2
    lease_seconds: Annotated[float, Key("workers.lease_seconds", between=(1, 3600))] = 5
    max_deliveries: Annotated[int, Key("workers.max_deliveries", between=(1, 1000))] = 10
    write_quorum: Annotated[int, Key("workers.write_quorum", between=(1, 64), computed=True)] = 1
    shared_files: Annotated[bool, Key("job.shared_files", computed=True)] = False
    adopt_after_seconds: Annotated[float, Key("job.adopt_after", between=(1, 86400))] = 10
