"""Install the additional files that a host needs when `replication = "wait"`.

These files configure Sentinel and the Redis launcher (wc/backends/sentinel/start.py).
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence

from provision.host import operations, templates
from provision.host.actions import Action
from provision.host.gathering.facts import Facts
from provision.host.layout import SERVER_KEY, secret_path, tls_files
from provision.host.supervisord.supervision import REDIS, SENTINEL
from provision.inventory.model import Host, Inventory

#: The Redis user that servers and Sentinels use to connect to each other.
USER = "peer"
#: Fail over when the primary is unresponsive for this long. Busy machines can stall for a second.
DOWN_AFTER_SECONDS = 2.0


def folder(facts: Facts, inventory: Inventory, host: Host) -> Iterator[Action]:
    """Create the directory for files that Redis and Sentinel write.

    The files contain a password, so only the Redis user has access.
    """
    redis = inventory.redis_user
    path = f"{inventory.folder(host)}/sentinel"
    yield from operations.directory(facts, path, redis, redis, 0o700)


def files(
    facts: Facts, inventory: Inventory, host: Host, values: dict[str, object]
) -> Iterator[Action]:
    """Write the configuration files for Sentinel and the server launcher."""
    for name, content, notify in (
        ("servers.json", _setup(inventory, host, facts.server), (REDIS, SENTINEL)),
        ("sentinel.conf", templates.render("sentinel.conf", values), (SENTINEL,)),
        ("sentinel.acl", templates.render("sentinel.acl", values), (SENTINEL,)),
    ):
        yield from operations.file(
            facts,
            f"{inventory.folder(host)}/etc/{name}",
            content,
            group=inventory.redis_user,
            mode=0o640,
            secret=name == "sentinel.acl",
            notify=notify,
        )


def addresses(hosts: Sequence[Host], port: int) -> list[dict[str, object]]:
    """Return each host's name, address and port, in the format of the JSON config files."""
    return [{"host": host.name, "address": host.address, "port": port} for host in hosts]


def _setup(inventory: Inventory, host: Host, program: str) -> bytes:
    data, servers = inventory.folder(host), inventory.redis_hosts
    setup = {
        "service": inventory.cluster.name,
        "host": host.name,
        "program": program,
        "etc": f"{data}/etc",
        "work": f"{data}/sentinel",
        "data": f"{data}/redis",
        "secret": secret_path(data, USER),
        "quorum": len(servers) // 2 + 1,
        "servers": addresses(servers, inventory.redis.port),
        "sentinels": addresses(servers, inventory.redis.sentinel_port),
        "down_after": DOWN_AFTER_SECONDS,
    }
    if inventory.redis.tls:
        setup["tls"] = tls_files(data, SERVER_KEY)
    return (json.dumps(setup, indent=2) + "\n").encode()
