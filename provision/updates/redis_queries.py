"""Ask a host about its Redis, as the admin user. See wc/cli/redis_admin.py for the replies."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from provision.connect.contract import CommandFailed, ConnectorError
from provision.connect.hosts import Hosts
from provision.inventory.schema import Host
from wc.protocol.holdings import ForeignKeys


def ask(cluster: Hosts, host: Host, action: str) -> Any:
    """Run an action on a host and return its reply. Raises ConnectorError if it fails."""
    folder = cluster.inventory.folder(host)
    admin = f"{folder}/env/bin/python -I -m wc.cli.redis_admin"
    done = cluster.connector(host).run(f"{admin} {action} --config {folder}/etc/wc.json")
    return json.loads(done.stdout)


def foreign_keys(cluster: Hosts, host: Host) -> ForeignKeys:
    """Find a user's keys in the replica that a host uses. Raises ConnectorError if unsure."""
    try:
        reply: ForeignKeys = ask(cluster, host, "foreign-keys")
    except CommandFailed as error:
        last_line = error.reason.splitlines()[-1]
        raise ConnectorError(last_line) from error
    return reply


def primary(cluster: Hosts, hosts: Sequence[Host]) -> str:
    """Return the current primary or Raft leader, preferably according to the majority.

    Raises ConnectorError if no host can identify it.
    """
    errors = []
    minority_answers = []
    for host in hosts:
        try:
            reply = ask(cluster, host, "primary")
        except ConnectorError as error:
            errors.append(error)
            continue

        if not reply.get("minority"):
            return str(reply["primary"])
        minority_answers.append(str(reply["primary"]))  # this host may have missed a failover

    if minority_answers:
        return minority_answers[0]
    raise errors[-1]
