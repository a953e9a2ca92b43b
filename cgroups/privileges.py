"""Give up root's privileges before starting a program."""

import os
import pwd


def drop_root(user: str, spare_gid: int | None = None) -> None:
    """Permanently switch this process to the given user. It can also use `spare_gid` until exec.

    Raises KeyError if the user does not exist, or PermissionError if not running as root.
    """
    entry = pwd.getpwnam(user)
    if entry.pw_uid == os.getuid():  # in a single-user namespace, root cannot set groups
        return
    os.initgroups(user, entry.pw_gid)
    os.setresgid(entry.pw_gid, entry.pw_gid, spare_gid or entry.pw_gid)
    os.setuid(entry.pw_uid)
