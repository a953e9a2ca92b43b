"""Generate wc.json, the configuration that the word count reads with wc/core/config.py."""

from __future__ import annotations

import json

from provision.build.cache import version
from provision.connect.factory import capabilities
from provision.host import sentinel
from provision.host.layout import CREDENTIALS, FORMAT, cuts_folder, secret_path, tls_files
from provision.host.redis_users import PROGRAMS
from provision.inventory.model import Host, Inventory

#: The minimum delay between a change and its checkpoint when `checkpoint_seconds` is "auto".
SOONEST_CHECKPOINT = 10


def render(inventory: Inventory, host: Host) -> bytes:
    """Return the content of a host's wc.json, which refers to secrets only by path."""
    folder = inventory.folder(host)
    redis, port = inventory.redis, inventory.redis.port
    by_cost = redis.checkpoint_seconds == "auto"
    seconds = SOONEST_CHECKPOINT if by_cost else redis.checkpoint_seconds
    config = {
        "format": FORMAT,
        "version": version(),
        "cluster": inventory.cluster.name,
        "host": host.name,
        "data": folder,
        "jobs": f"{folder}/jobs",
        "log": f"{folder}/log",
        "replication": inventory.redis.replication,
        "replicas": sentinel.addresses(inventory.replicas, port),
        "servers": sentinel.addresses(inventory.redis_hosts, port),
        "origins": [origin.name for origin in inventory.origins],
        "secrets": {user: secret_path(folder, user) for user in ("admin", *PROGRAMS)},
        "credentials": secret_path(folder, CREDENTIALS),
        "workers_per_host": inventory.workers.per_host,
        "workers_most": inventory.workers.max_per_host,
        "lease_seconds": inventory.workers.lease_seconds,
        "max_deliveries": inventory.workers.max_deliveries,
        "write_quorum": inventory.workers.write_quorum,
        "shared_files": inventory.job.shared_files,
        "adopt_after_seconds": inventory.job.adopt_after,
        "checkpoint_seconds": seconds if redis.durability == "checkpoint" else 0,
        "checkpoint_by_cost": by_cost,
        "compact_after_seconds": inventory.redis.compact_after,
        "compact_bytes": inventory.redis.compact_bytes,
        "repair_interval_seconds": inventory.repair.interval_seconds,
        "repair_bytes_per_second": inventory.repair.bytes_per_second,
    }
    if not capabilities(inventory).has_firewall:
        config["cuts"] = cuts_folder(folder)
    if inventory.cluster.counting and redis.replication == "wait":
        port = inventory.redis.sentinel_port
        config["sentinels"] = sentinel.addresses(inventory.redis_hosts, port)
    if redis.tls:
        config["tls"] = tls_files(folder)
    return (json.dumps(config, indent=2) + "\n").encode()
