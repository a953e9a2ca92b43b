"""The folder and files that a host needs in `wait` mode, besides those of the other modes.

They are for its Sentinel, and for the start of its Redis (wc/backends/sentinel/start.py).
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence

from provision.host import operations, templates
from provision.host.actions import Action
from provision.host.gathering.facts import Facts
from provision.host.layout import secret_path
from provision.host.supervisord.supervision import REDIS, SENTINEL
from provision.inventory.model import Host, Inventory

#: The Redis user as which servers and Sentinels call each other.
USER = "peer"
#: A primary that does not answer for this long is replaced. Busy machines may stall for a second.
DOWN_AFTER_SECONDS = 2.0


def folder(facts: Facts, inventory: Inventory, host: Host) -> Iterator[Action]:
    """Create the folder for files that Redis and the Sentinel write.

    They contain the secret, so only their user may open it.
    """
    redis = inventory.redis_user
    path = f"{inventory.folder(host)}/sentinel"
    yield from operations.directory(facts, path, redis, redis, 0o700)


def files(
    facts: Facts, inventory: Inventory, host: Host, values: dict[str, object]
) -> Iterator[Action]:
    """Write the configuration of the Sentinel and of the program that starts both."""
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
    """Return hosts and a port in the form of the programs' configuration."""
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
    return (json.dumps(setup, indent=2) + "\n").encode()
