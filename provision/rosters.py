"""The roster, a file on each host that lists every host in the cluster.

The roster is used to find orphans: hosts that were removed from the inventory but not destroyed. It
stores their addresses but not their SSH proxy commands or keys, because data from a host must never
control what runs on the controller. To connect to an orphan, the controller borrows those settings
from the first host in the inventory.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from provision.connect.factory import capabilities
from provision.inventory.fields import read_table
from provision.inventory.schema import LOCAL_HOST, SSH_HOST, Host, Inventory

PLACE = ("name", "address", "user", "port", "ssh_address", "data")


def roster_file(hosts: Iterable[Host]) -> bytes:
    """Serialize the roster as one line of JSON."""
    entries = [{key: getattr(host, key) for key in PLACE} for host in hosts]
    return (json.dumps({"hosts": entries}) + "\n").encode()


def orphans(inventory: Inventory, roster: Mapping[str, dict[str, Any]]) -> list[Host]:
    """Return the recorded cluster members that are no longer in the inventory.

    Invalid entries in `roster` are skipped.
    """
    names = {host.name for host in inventory.hosts}
    fields = LOCAL_HOST if capabilities(inventory).is_local else SSH_HOST
    hosts = []
    for name, entry in sorted(roster.items()):
        problems: list[str] = []
        place = {key: entry[key] for key in PLACE if key in entry and key in fields}
        # An unset user or port is stored as "" or 0, which would fail validation.
        explicit = {key: value for key, value in place.items() if value != fields[key].default}
        values = read_table("", explicit, fields, problems)
        if name not in names and not problems:
            place = {key: values[key] for key in place}
            place["ssh_address"] = place.get("ssh_address") or values["address"]
            hosts.append(replace(inventory.hosts[0], **place))
    return hosts
