"""Ask a host about its Redis, as the admin user. See wc/cli/redis_admin.py for the replies."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from provision.connect.contract import ConnectorError
from provision.connect.hosts import Hosts
from provision.inventory.schema import Host


def ask(cluster: Hosts, host: Host, action: str) -> Any:
    """Run an action on a host and return its reply. Raises ConnectorError if it fails."""
    folder = cluster.inventory.folder(host)
    admin = f"{folder}/env/bin/python -I -m wc.cli.redis_admin"
    done = cluster.connector(host).run(f"{admin} {action} --config {folder}/etc/wc.json")
    return json.loads(done.stdout)


def primary(cluster: Hosts, hosts: Sequence[Host]) -> str:
    """Return the current primary or Raft leader, according to the first host that responds.

    Raises ConnectorError if no host can identify it.
    """
    errors = []
    for host in hosts:
        try:
            return str(ask(cluster, host, "primary")["primary"])
        except ConnectorError as error:
            errors.append(error)
    raise errors[-1]
