"""Run programs as the sandbox's unprivileged users, and find and signal their processes.

If root starts the sandbox, these are real users. An ordinary user has only one user ID to work
with, so each program then gets a user namespace in which it merely appears to be another user. It
has no privileges there, but it still owns the grader's files and processes.
"""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import psutil

from provision.own_namespaces import is_only_user

#: The directory of stand-in programs. Processes that run them are not counted as workers.
PROGRAMS = str(Path(__file__).with_name("bin"))
T = TypeVar("T")


def as_user(user: int, *command: object) -> list[str]:
    """Return a command line that runs a program as ``user``."""
    if is_only_user():
        prefix = ["unshare", f"--map-user={user}", f"--map-group={user}"]
    else:
        prefix = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"]
    return [*prefix, *map(str, command)]


def give_access(folder: Path, user: int) -> None:
    """Give ``user`` full access to a directory and its contents, except for read-only mounts.

    The machine may have a real /home/student, from which Python is then mounted.
    """
    command = ["find", str(folder), "-xdev", "-writable", "!", "-type", "l"]
    command += ["-exec", "chmod", "u+rwX", "{}", "+"]
    if not is_only_user():
        command += ["-exec", "chown", f"{user}:{user}", "{}", "+"]
    subprocess.run(command, check=True)


def owner(process: psutil.Process) -> int:
    """Return the ID of the user who runs a process. Raises psutil.Error if it has exited."""
    if not is_only_user():
        return process.uids().real
    try:
        return int(Path(f"/proc/{process.pid}/uid_map").read_text().split()[0])
    except (OSError, IndexError):  # the map is empty until `unshare` has written it
        raise psutil.NoSuchProcess(process.pid) from None


def survey(
    candidates: Iterable[psutil.Process], read: Callable[[psutil.Process], T]
) -> dict[psutil.Process, T]:
    """Read a value from each process, leaving out any process that exits in the meantime."""
    values = {}
    for process in candidates:
        with suppress(psutil.Error):
            values[process] = read(process)
    return values


def select(
    candidates: Iterable[psutil.Process], test: Callable[[psutil.Process], bool]
) -> list[psutil.Process]:
    """Return the processes that still exist and pass a test."""
    return [process for process, passes in survey(candidates, test).items() if passes]


def is_alive(process: psutil.Process) -> bool:
    return process.status() != psutil.STATUS_ZOMBIE


def processes(user: int) -> list[psutil.Process]:
    """Return a user's processes, excluding zombies."""
    return select(
        psutil.process_iter(), lambda process: owner(process) == user and is_alive(process)
    )


def workers(candidates: list[psutil.Process], client: int) -> list[psutil.Process]:
    """Return the worker processes, excluding the client and stand-ins such as `docker`."""

    def is_worker(process: psutil.Process) -> bool:
        return process.pid != client and PROGRAMS not in " ".join(process.cmdline())

    return select(candidates, is_worker)


def descendants(pid: int) -> set[psutil.Process]:
    return set(psutil.Process(pid).children(recursive=True))


def suspend(targets: Iterable[psutil.Process]) -> None:
    send_signal(targets, signal.SIGSTOP)


def resume(targets: Iterable[psutil.Process]) -> None:
    send_signal(targets, signal.SIGCONT)


def kill(targets: Iterable[psutil.Process]) -> None:
    send_signal(targets, signal.SIGKILL)


def kill_all(user: int) -> None:
    """Kill all of a user's processes."""
    if not is_only_user():  # a single signal also catches processes that are forking
        subprocess.run(as_user(user, "kill", "-9", "-1"), check=False)
        return

    while survivors := processes(user):
        kill(survivors)


def send_signal(targets: Iterable[psutil.Process], number: signal.Signals) -> None:
    for process in targets:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(number)
