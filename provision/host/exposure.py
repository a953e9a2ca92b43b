"""Find folders on a path in which non-root users could replace something."""

from __future__ import annotations


def exposed_script(folder: str, one_user: bool = False) -> str:
    """Return a script that prints the folder, and those above it, that non-root users can change.

    In a folder with the sticky bit, such as /tmp, they cannot remove root's files. Where root is
    the only user, the machine's root has another number: that of the owner of /. For a cluster with
    `one_user`, who is not root, only the folder itself counts.
    """
    if one_user:
        return f"find {folder} -maxdepth 0 ! -uid $(id -u) -print -o -perm /022 -print"
    return (
        f"p={folder}; while [ $p != / ]; do"
        " find -L $p -maxdepth 0 ! -uid 0 ! -uid $(stat -c %u /) -print"
        " -o -perm /022 ! -perm -1000 -print;"
        " p=$(dirname $p); done"
    )
