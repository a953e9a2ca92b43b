"""Check whether non-root users could tamper with a directory or its parents."""

from __future__ import annotations


def exposed_script(folder: str, one_user: bool = False) -> str:
    """Return a script that checks whether non-root users could tamper with `folder`.

    The script checks `folder` and its parents, and prints each unsafe directory. Sticky directories
    such as /tmp are safe, because users cannot remove root's files from them. The owner of / is
    treated as root, because the real root user has a different UID inside a user namespace.

    If `one_user` is set, only `folder` itself is checked, and it must belong to the current user.
    """
    if one_user:
        return f"find {folder} -maxdepth 0 ! -uid $(id -u) -print -o -perm /022 -print"
    return (
        f"p={folder}; while [ $p != / ]; do"
        " find -L $p -maxdepth 0 ! -uid 0 ! -uid $(stat -c %u /) -print"
        " -o -perm /022 ! -perm -1000 -print;"
        " p=$(dirname $p); done"
    )
