"""Lock files that coordinate one user's pytest processes on this machine.

Unlike sockets and /run, the temporary directory looks the same from every namespace, so these locks
also work under `fab exec`.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from cgroups.common import file_locks
from cgroups.common.waiting import wait_until
from provision import own_namespaces
from provision.reporting.exit_codes import CommandError

WAIT_SECONDS, SILENT_SECONDS, POLL_SECONDS = 600, 3, 0.1


@dataclass(frozen=True)
class Lock:
    """A locked file. Deleting the file releases the lock, even if a child process inherited it."""

    path: Path
    descriptor: int

    @property
    def is_held(self) -> bool:
        with suppress(FileNotFoundError):
            return os.path.samestat(os.fstat(self.descriptor), self.path.lstat())
        return False

    def release(self) -> None:
        if self.is_held:
            self.path.unlink()

    def close(self) -> None:
        """Close the file. Delete it too, unless it still describes a cluster to clean up."""
        if not os.fstat(self.descriptor).st_size:
            self.release()
        os.close(self.descriptor)


def lock_path(name: str) -> Path:
    directory = "/var/tmp" if os.access("/var/tmp", os.W_OK) else "/tmp"  # noqa: S108
    return Path(directory, f"faultline-pytest-{own_namespaces.owner().rstrip('/') or 0}-{name}")


def try_lock(path: Path) -> Lock | None:
    """Lock a file, or return None if it is busy. Raises CommandError if it cannot be used."""
    try:
        lock = Lock(path, os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600))
    except OSError as error:
        raise CommandError(
            f"Cannot open the lock file {path}: {error.strerror}. Check its permissions."
        ) from None
    if os.fstat(lock.descriptor).st_uid != os.geteuid():
        os.close(lock.descriptor)
        raise CommandError(f"The lock file {path} belongs to another user. Remove it.")
    if file_locks.try_lock(lock.descriptor) and lock.is_held:
        return lock
    os.close(lock.descriptor)
    return None


def wait_for_lock(path: Path, reason: str, say: Callable[[str], None]) -> Lock:
    """Lock a file, and show `reason` if that takes a while. Raises CommandError on timeout."""
    if lock := wait_until(lambda: try_lock(path), SILENT_SECONDS, POLL_SECONDS):
        return lock
    say(f"{reason} Waiting for up to {WAIT_SECONDS} s.")
    if lock := wait_until(lambda: try_lock(path), WAIT_SECONDS - SILENT_SECONDS, POLL_SECONDS):
        return lock
    raise CommandError(
        f"{reason} Gave up after {WAIT_SECONDS} s. Try again when it has finished. With"
        " pytest-xdist, pass `--dist loadgroup` to run these tests in one process."
    )
