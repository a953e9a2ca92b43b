"""Give up root's privileges before starting a program."""

import os
import pwd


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
