"""Run programs as the sandbox's unprivileged users.

If root starts the sandbox, these are real users. An ordinary user has only one user ID to work
with, so each program then gets a user namespace in which it merely appears to be another user. It
has no privileges there, but it still owns the grader's files and processes.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

import psutil

from provision.own_namespaces import is_only_user


def command(user: int, *words: object) -> list[str]:
    """Return a command line that runs a program as ``user``."""
    if is_only_user():
        prefix = ["unshare", f"--map-user={user}", f"--map-group={user}"]
    else:
        prefix = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"]
    return [*prefix, *map(str, words)]


def give(folder: Path, user: int) -> None:
    """Give ``user`` full access to a directory and its contents, except for read-only mounts.

    The machine may have a real /home/student, from which Python is then mounted.
    """
    words: list[object] = ["find", folder, "-xdev", "-writable", "!", "-type", "l"]
    words += ["-exec", "chmod", "u+rwX", "{}", "+"]
    if not is_only_user():
        words += ["-exec", "chown", f"{user}:{user}", "{}", "+"]
    subprocess.run([*map(str, words)], check=True)


def owner(process: psutil.Process) -> int:
    """Return the ID of the user who runs a process. Raises psutil.Error if it has exited."""
    if not is_only_user():
        return process.uids().real
    try:
        return int(Path(f"/proc/{process.pid}/uid_map").read_text().split()[0])
    except (OSError, IndexError):  # the map is empty until `unshare` has written it
        raise psutil.NoSuchProcess(process.pid) from None
