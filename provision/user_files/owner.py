"""Drop root privileges when writing to another user's directory.

With `sudo fab`, runs are saved in a directory that belongs to a regular user. Writing there as root
is unsafe, because the user could plant symlinks. It would also create files that the user cannot
delete without sudo.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from provision.own_namespaces import is_only_user


@contextmanager
def acting_as_owner(path: Path) -> Iterator[None]:
    """If running as root, act as the user who controls `path` during the block.

    Starting from /, find the first path component that root does not own, and switch to its owner.
    Do nothing if root owns every component.
    """
    if (owner := other_owner(path)) is None:
        yield
        return
    groups, group = os.getgroups(), os.getegid()
    os.setgroups([owner.st_gid])
    os.setegid(owner.st_gid)
    os.seteuid(owner.st_uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.setgroups(groups)


def other_owner(path: Path) -> os.stat_result | None:
    """Return the stat result of the first path component that root does not own.

    Return None if there is no such component, or if this process cannot switch users.
    """
    if os.geteuid() != 0 or is_only_user():
        return None
    absolute = path.absolute()
    for part in (*reversed(absolute.parents), absolute):
        with suppress(FileNotFoundError):
            if (status := part.lstat()).st_uid != 0:
                return status
    return None
