"""Recognize hosts that an older version of faultline provisioned."""

from collections.abc import Iterable, Mapping
from typing import Any

#: A shell test for whether the directory "$1" is ours, although it was created before provisioning
#: wrote marker files. It also recognizes a directory whose marker has been deleted.
IS_UNMARKED_FOLDER = (
    "grep -qs 'by .fab provision. for host .* of cluster'"
    ' "$1"/etc/supervisord.conf "$1"/*/etc/supervisord.conf'
    ' || ls "$1"/env/*/.complete >/dev/null 2>&1'
    ' || [ "$(readlink "$1"/env | xargs -r dirname)" = "${1%/*}/env" ]'
)


def existing_redis_users(users: Iterable[str], acl_files: Iterable[frozenset[str]]) -> list[str]:
    """Return the `users` that the cluster may already have, given the users in each host's ACL.

    A user that is in no ACL file was added in a later version, so it has no password yet.
    """
    configured = frozenset().union(*acl_files)
    if not configured:  # without any ACL file, no user can be ruled out
        return list(users)
    return [user for user in users if user in configured]


def upgraded_roster(roster: Mapping[str, Any], config: Mapping[str, Any]) -> dict[str, Any]:
    """Complete an old or missing roster (provision/connect/rosters.py) from the host's wc.json.

    Old rosters do not tell members from orphans. If every member runs Redis, wc.json does.
    Otherwise, all hosts count as members until the cluster is provisioned again.
    """
    # Older versions list the Redis servers only under "replicas".
    servers = config.get("servers") or config.get("replicas") or []
    replication = config.get("replication", "crdt")
    recorded_hosts = roster.get("hosts", [])

    all_members_run_redis = servers and replication != "single"
    if all_members_run_redis:
        members = [{"name": server["host"], "address": server["address"]} for server in servers]
    else:
        members = recorded_hosts

    settings = {}
    if servers:
        first_server = servers[0]
        settings = {"[redis] replication": replication, "[redis] port": first_server["port"]}

    return {
        "hosts": recorded_hosts if recorded_hosts else members,
        "members": [host["name"] for host in members],
        "settings": settings,
        "project": None,
    }
