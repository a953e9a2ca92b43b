"""Recognize hosts that an older version of faultline provisioned."""

from collections.abc import Iterable

#: A shell test for whether the directory "$1" is ours, although it was created before provisioning
#: wrote marker files.
IS_UNMARKED_FOLDER = (
    "grep -qs 'by .fab provision. for host .* of cluster'"
    ' "$1"/etc/supervisord.conf "$1"/*/etc/supervisord.conf'
    ' || ls "$1"/env/*/.complete >/dev/null 2>&1'
)


def existing_redis_users(users: Iterable[str], acl_files: Iterable[frozenset[str]]) -> list[str]:
    """Return the `users` that the cluster may already have, given the users in each host's ACL.

    A user that is in no ACL file was added in a later version, so it has no password yet.
    """
    known = frozenset().union(*acl_files)
    return [user for user in users if user in known or not known]
