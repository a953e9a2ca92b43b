"""Run programs as unprivileged users, and inspect and signal processes.

If root starts a run, Redis and the submission get a user each. An ordinary user has only one user
ID to work with, so these programs then own the grader's files and processes. In the sandbox, they
get a user namespace in which they merely appear to be another user, and have no privileges.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TypeVar

import psutil

from faultline.course.grader.sandbox import paths
from provision.own_namespaces import is_only_user

T = TypeVar("T")
_libc = ctypes.CDLL(None)


def is_rootless() -> bool:
    """Return whether this process is unable to run submissions as separate users."""
    return os.geteuid() != 0 or is_only_user()


def as_user(user: int, *command: object) -> list[str]:
    """Return a command line that runs a program as ``user``, as far as that is possible."""
    switch_user = ["setpriv", "--no-new-privs", f"--reuid={user}", f"--regid={user}"]
    if is_rootless() and paths.IS_SANDBOXED:
        prefix = ["unshare", f"--map-user={user}", f"--map-group={user}"]
    elif is_rootless():
        prefix = ["setpriv", "--no-new-privs"]  # this keeps the real sudo from working
    elif paths.IS_SANDBOXED:
        prefix = [*switch_user, "--clear-groups"]
    else:  # only its group may enter the run's directory
        prefix = [*switch_user, f"--groups={paths.ROOT.stat().st_gid}"]
    return [*prefix, *map(str, command)]


def give_access(folder: Path, user: int) -> None:
    """Give ``user`` full access to a directory and its contents, except for read-only mounts.

    The machine may have a real /home/student, from which Python is then mounted.
    """
    command = ["find", str(folder), "-xdev", "-writable", "!", "-type", "l"]
    command += ["-exec", "chmod", "u+rwX", "{}", "+"]
    if not is_rootless():
        command += ["-exec", "chown", f"{user}:{user}", "{}", "+"]
    subprocess.run(command, check=True)


@contextmanager
def inspecting(process: psutil.Process) -> Iterator[None]:
    """Let this thread read a process's memory use and sockets, for the duration of a `with` block.

    Docker denies root the capability to inspect other users' processes (SYS_PTRACE). The kernel
    also allows that to a thread which accesses files as the same user, so we switch to that user.

    Raises psutil.Error if the process has exited.
    """
    if is_rootless():
        yield
        return

    user = process.uids().real
    _libc.setfsgid(user)
    _libc.setfsuid(user)
    try:
        yield
    finally:
        _libc.setfsuid(0)
        _libc.setfsgid(os.getegid())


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


def workers(candidates: list[psutil.Process], client: int) -> list[psutil.Process]:
    """Return the worker processes, excluding the client and stand-ins such as `docker`."""

    def is_worker(process: psutil.Process) -> bool:
        return process.pid != client and str(paths.STAND_INS) not in " ".join(process.cmdline())

    return select(candidates, is_worker)


def descendants(pid: int) -> set[psutil.Process]:
    return set(psutil.Process(pid).children(recursive=True))


def suspend(targets: Iterable[psutil.Process]) -> None:
    send_signal(targets, signal.SIGSTOP)


def resume(targets: Iterable[psutil.Process]) -> None:
    send_signal(targets, signal.SIGCONT)


def kill(targets: Iterable[psutil.Process]) -> None:
    send_signal(targets, signal.SIGKILL)


def send_signal(targets: Iterable[psutil.Process], number: signal.Signals) -> None:
    for process in targets:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(number)
