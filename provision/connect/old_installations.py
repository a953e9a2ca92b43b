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
    """Build a current roster (provision/connect/rosters.py) from an old one and the host's wc.json.

    An old roster lists hosts, but does not say which of them are still members of the cluster. If
    every member runs Redis, the Redis servers in wc.json are the members. In any other cluster, all
    listed hosts count as members until the next `fab provision`.
    """
    servers = config.get("servers") or config.get("replicas") or []  # "replicas" is the old key
    replication = config.get("replication", "crdt")
    recorded_hosts = roster.get("hosts", [])

    all_members_run_redis = bool(servers) and replication != "single"
    if all_members_run_redis:
        members = [{"name": server["host"], "address": server["address"]} for server in servers]
    else:
        members = recorded_hosts

    settings = {}
    if servers:
        first_server = servers[0]
        settings = {"[redis] replication": replication, "[redis] port": first_server["port"]}

    return {
        "hosts": recorded_hosts or members,  # a host may have no old roster at all
        "members": [host["name"] for host in members],
        "settings": settings,
        "project": None,
    }
