"""Generate the content of a host's configuration files."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict

import jinja2
from jinja2.bccache import Bucket

from faultline_migrations import FORMAT
from provision.connect.factory import capabilities
from provision.host.layout import CREDENTIALS, SERVER_KEY, cuts_folder, secret_path, tls_files
from provision.host.probes.stored_config import ServerAddress
from provision.host.redis_users import PROGRAMS
from provision.inventory.schema import Host, Inventory, RedisSettings
from provision.software.cache import DATA, cache, version

#: The minimum delay between a change and its checkpoint when `checkpoint_seconds` is "auto".
SOONEST_CHECKPOINT = 10
#: Fail over when the primary is unresponsive for this long. Busy machines can stall for a second.
DOWN_AFTER_SECONDS = 2.0


class _CompiledTemplates(jinja2.FileSystemBytecodeCache):
    """Compiling the templates would take a tenth of a run that has nothing to change."""

    def load_bytecode(self, bucket: Bucket) -> None:
        with suppress(OSError):
            super().load_bytecode(bucket)

    def dump_bytecode(self, bucket: Bucket) -> None:
        with suppress(OSError):  # the cache may be read-only
            os.makedirs(self.directory, exist_ok=True)
            super().dump_bytecode(bucket)


_TEMPLATES = jinja2.Environment(  # noqa: S701 - configuration files, not HTML
    loader=jinja2.FileSystemLoader(DATA / "supervisor"),
    bytecode_cache=_CompiledTemplates(str(cache() / "templates")),
    undefined=jinja2.StrictUndefined,
    keep_trailing_newline=True,
    trim_blocks=True,
    lstrip_blocks=True,
)


def render(name: str, values: Mapping[str, object]) -> bytes:
    """Render supervisor/`name`.j2. Raises jinja2.UndefinedError for a missing value."""
    return _TEMPLATES.get_template(f"{name}.j2").render(values).encode()


def wc_json(inventory: Inventory, host: Host) -> bytes:
    """Return the content of a host's wc.json (see wc/host/config.py). It contains no secrets."""
    folder = inventory.folder(host)
    workers = inventory.workers_of(host)
    redis = inventory.redis

    config = {
        "format": FORMAT,  # stops a controller that only knows lower formats from provisioning
        "version": version(),
        "cluster": inventory.cluster.name,
        "host": host.name,
        "data": folder,
        "jobs": f"{folder}/jobs",
        "log": f"{folder}/log",
        "replicas": _json_addresses(inventory.replicas, redis.port),
        "servers": _json_addresses(inventory.redis_hosts, redis.port),
        "origins": [origin.name for origin in inventory.origins],
        "secrets": {user: secret_path(folder, user) for user in ("admin", *PROGRAMS)},
        "credentials": secret_path(folder, CREDENTIALS),
        "checkpoint_seconds": _checkpoint_seconds(redis),
        "checkpoint_by_cost": redis.checkpoint_seconds == "auto",
        "saves_results": redis.durability != "none",
        **asdict(inventory.host_settings),
        "workers_per_host": workers.per_host,
        "workers_most": workers.max_per_host,
    }

    if not capabilities(inventory).has_firewall:
        config["cuts"] = cuts_folder(folder)
    if inventory.cluster.counting and redis.replication == "wait":
        config["sentinels"] = _json_addresses(inventory.redis_hosts, redis.sentinel_port)
    if redis.tls:
        config["tls"] = tls_files(folder)
    return _json_file(config)


def _checkpoint_seconds(redis: RedisSettings) -> int | str:
    """Return how long the driver waits before a checkpoint, or 0 if it takes none."""
    if redis.durability != "checkpoint":
        return 0
    if redis.checkpoint_seconds == "auto":
        return SOONEST_CHECKPOINT
    return redis.checkpoint_seconds


def servers_json(inventory: Inventory, host: Host, program: str) -> bytes:
    """Return the configuration of the launcher for Redis and Sentinel in wait mode.

    `program` is the path of the Redis server. The launcher is wc/backends/sentinel/start.py.
    """
    folder = inventory.folder(host)
    servers = inventory.redis_hosts

    setup = {
        "service": inventory.cluster.name,
        "host": host.name,
        "program": program,
        "etc": f"{folder}/etc",
        "work": f"{folder}/sentinel",
        "data": f"{folder}/redis",
        "secret": secret_path(folder, "peer"),  # the Redis user for connections between servers
        "quorum": len(servers) // 2 + 1,
        "servers": _json_addresses(servers, inventory.redis.port),
        "sentinels": _json_addresses(servers, inventory.redis.sentinel_port),
        "down_after": DOWN_AFTER_SECONDS,
    }
    if inventory.redis.tls:
        setup["tls"] = tls_files(folder, SERVER_KEY)
    return _json_file(setup)


def _json_file(document: Mapping[str, object]) -> bytes:
    return (json.dumps(document, indent=2) + "\n").encode()


def addresses(hosts: Sequence[Host], port: int) -> list[ServerAddress]:
    return [ServerAddress(host.name, host.address, port) for host in hosts]


def _json_addresses(hosts: Sequence[Host], port: int) -> list[dict[str, object]]:
    """Return each host's name, address and port, in the format of the JSON config files."""
    return [asdict(address) for address in addresses(hosts, port)]
