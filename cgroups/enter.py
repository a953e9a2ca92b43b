"""Start a program in its own cgroup as an unprivileged user.

This runs every time a worker starts, so it keeps its imports to a minimum. The program starts even
if it cannot join the cgroup, because jobs must not depend on cgroups.
"""

from __future__ import annotations

import os
import pwd
import sys
from contextlib import suppress
from typing import NoReturn

from cgroups import dispositions
from cgroups.detect import hierarchy
from cgroups.hierarchy import GroupError

#: A worker's CPU weight, as a percentage of the weight of Redis and the driver. With equal weights,
#: workers would produce deltas faster than the driver can fold them, and memory would fill up.
WORKER_WEIGHT = 20


def enter(group: str) -> bool:
    """Move this process into a cgroup. On failure, print a warning and return False."""
    try:
        hierarchy().enter(group, os.getpid())
    except (GroupError, OSError) as error:
        sys.stderr.write(
            f"This process failed to join its cgroup, so it cannot be slowed down. {error}\n"
        )
        sys.stderr.flush()
        return False
    return True


def drop_root(user: str) -> None:
    """Permanently switch this process to the given user.

    Raises KeyError if the user does not exist, or PermissionError if not running as root.
    """
    entry = pwd.getpwnam(user)
    if entry.pw_uid == os.getuid():  # in a single-user namespace, root cannot set groups
        return
    os.initgroups(user, entry.pw_gid)
    os.setgid(entry.pw_gid)
    os.setuid(entry.pw_uid)


def execute(group: str, user: str | None, command: list[str]) -> NoReturn:
    """Join the cgroup, switch to the user, and exec the command."""
    # Check the command rather than the group, because a user's program may also be named worker-0.
    if enter(group) and "wc.worker" in command:
        with suppress(GroupError, OSError):
            hierarchy().set_weight(group, WORKER_WEIGHT)
    if user is not None:
        drop_root(user)
    dispositions.reset()
    os.execvp(command[0], command)  # noqa: S606 - the command is the caller's
