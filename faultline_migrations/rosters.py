"""Read which hosts a cluster has, because `provision` and `destroy` work on any release."""

from collections.abc import Mapping
from typing import Any


def upgrade_config(config: Mapping[str, Any]) -> Mapping[str, Any]:
    """Complete a host's wc.json. At first, it only listed the Redis servers as "replicas"."""
    if "replicas" not in config:
        return config
    return {"servers": config["replicas"], **config}


def upgrade_roster(roster: Mapping[str, Any], config: Mapping[str, Any]) -> Mapping[str, Any]:
    """Complete a roster (provision/connect/rosters.py) from the host's wc.json, if necessary.

    Before f1c8f4a1, a roster was either missing, or did not say which of its hosts were still
    members of the cluster. If every member runs Redis, the Redis servers in wc.json are the
    members. In any other cluster, all listed hosts count as members.
    """
    if "members" in roster:
        return roster

    servers = upgrade_config(config).get("servers", [])
    replication = config.get("replication", "crdt")
    recorded_hosts = roster.get("hosts", [])

    all_members_run_redis = bool(servers) and replication != "single"
    if all_members_run_redis:
        members = [{"name": server["host"], "address": server["address"]} for server in servers]
    else:
        members = recorded_hosts

    settings = {}
    if servers:
        settings = {"[redis] replication": replication, "[redis] port": servers[0]["port"]}

    return {
        "hosts": recorded_hosts or members,
        "members": [host["name"] for host in members],
        "settings": settings,
        "project": None,
    }
