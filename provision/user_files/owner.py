"""Write files with the rights of the user in whose folder they lie.

With `sudo fab` the folder of runs lies in a user's own folder. Root must not follow a path there,
because the user may put links into it; and new files should belong to the user, who can then remove
them without sudo.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from provision.own_namespaces import is_only_user


@contextmanager
def acting_as_owner(path: Path) -> Iterator[None]:
    """If root, act as the first user other than root who owns a part of the path."""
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
    """Return the status of the part of a path as whose owner root acts; None for others."""
    if os.geteuid() != 0 or is_only_user():
        return None
    absolute = path.absolute()
    for part in (*reversed(absolute.parents), absolute):
        with suppress(FileNotFoundError):
            if (status := part.lstat()).st_uid != 0:
                return status
    return None
