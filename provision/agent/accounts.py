"""Temporarily drop root privileges, so that file permissions and firewall rules apply."""

import ctypes
import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager

from faultline_common.protocol.messages import RequestError

PR_SET_DUMPABLE = 4


def ids(user: str) -> tuple[int, int]:
    """Return a user's UID and GID.

    As a special case, "root" means the user running the agent. In a rootless cluster, this may be
    an ordinary user.
    """
    if user == "root":
        return os.getuid(), os.getgid()
    try:
        account = pwd.getpwnam(user)
    except KeyError:
        raise RequestError("not_provisioned", f"The user {user} does not exist.") from None
    return account.pw_uid, account.pw_gid


@contextmanager
def acting_as(uid: int, gid: int) -> Iterator[None]:
    """Run the block with a user's permissions, and without our supplementary groups."""
    if uid == os.geteuid():
        yield
        return

    groups = os.getgroups()
    os.setgroups([])
    try:
        os.setegid(gid)
        os.seteuid(uid)
        yield
    finally:
        os.seteuid(os.getuid())
        os.setegid(os.getgid())
        os.setgroups(groups)
        # Changing IDs hides our files in /proc, and those of any daemon that we fork later, even
        # from root if it lacks the SYS_PTRACE capability.
        ctypes.CDLL(None).prctl(PR_SET_DUMPABLE, ctypes.c_ulong(1))
