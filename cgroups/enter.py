"""Start a program inside its own group, as an unprivileged user.

It runs at every start of a worker, so it imports little. If the program cannot enter its group, it
is started all the same: a job must not depend on that.
"""

from __future__ import annotations

import os
import pwd
import signal
import sys
from contextlib import suppress
from typing import NoReturn

from cgroups.detect import hierarchy
from cgroups.hierarchy import GroupError

#: A worker's claim to busy cores, in percent of that of its host's Redis and driver. Workers would
#: otherwise make deltas faster than the driver folds them, and these would fill the memory.
WORKER_WEIGHT = 20


def enter(group: str) -> bool:
    """Put this process into the group; False, with a message on standard error, if that fails."""
    try:
        hierarchy().enter(group, os.getpid())
    except (GroupError, OSError) as error:
        sys.stderr.write(
            f"This process runs outside its cgroup and cannot be slowed down. {error}\n"
        )
        sys.stderr.flush()
        return False
    if group.rpartition("/")[2].startswith("worker-"):
        with suppress(GroupError, OSError):
            hierarchy().set_weight(group, WORKER_WEIGHT)
    return True


def drop_root(user: str) -> None:
    """Change this process to the user, for good.

    Raises KeyError for an unknown user, PermissionError without root.
    """
    entry = pwd.getpwnam(user)
    if entry.pw_uid == os.getuid():  # root where it is the only user may not change its groups
        return
    os.initgroups(user, entry.pw_gid)
    os.setgid(entry.pw_gid)
    os.setuid(entry.pw_uid)


def execute(group: str, user: str | None, command: list[str]) -> NoReturn:
    """Enter the group, become the user, and replace this process by the command."""
    enter(group)
    if user is not None:
        drop_root(user)
    # Python ignores SIGPIPE, and the program would inherit that.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    os.execvp(command[0], command)  # noqa: S606 - the command is the caller's
