"""The lock files with which one user's pytest processes share the clusters on this machine.

Unlike sockets and /run, the temporary directory looks the same from every namespace, so these locks
also work under `fab exec`.
"""

from __future__ import annotations

import os
import secrets
from dataclasses import dataclass
from pathlib import Path

from faultline_common.files import file_locks
from faultline_common.reporting.exit_codes import CommandError
from provision import own_namespaces

#: The suffix of the lock files for extra copies of a cluster.
COPY_SUFFIX = ".copy"


@dataclass(frozen=True)
class Lock:
    """A locked file. Deleting the file releases the lock, even if a child process inherited it.

    The file is empty unless it describes a cluster to clean up (see cluster_watchdog.py).
    """

    path: Path
    descriptor: int

    @property
    def is_held(self) -> bool:
        """True if the locked file is still the one at ``path``."""
        try:
            return os.path.samestat(os.fstat(self.descriptor), self.path.lstat())
        except FileNotFoundError:
            return False

    @property
    def is_empty(self) -> bool:
        return os.fstat(self.descriptor).st_size == 0

    def clear(self) -> None:
        os.ftruncate(self.descriptor, 0)

    def release(self) -> None:
        if self.is_held:
            self.path.unlink()

    def close(self) -> None:
        """Close the file. Delete it too, unless it still describes a cluster to clean up."""
        if self.is_empty:
            self.release()
        os.close(self.descriptor)


def lock_path(name: str) -> Path:
    """Return the path of this user's lock file with the given name."""
    directory = "/var/tmp" if os.access("/var/tmp", os.W_OK) else "/tmp"  # noqa: S108
    uid = own_namespaces.owner().rstrip("/") or "0"  # the owner is empty for root
    return Path(directory, f"faultline-pytest-{uid}-{name}")


def try_lock(path: Path) -> Lock | None:
    """Lock a file, or return None if it is busy. Raises CommandError if it cannot be used."""
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    except OSError as error:
        raise CommandError(
            f"Cannot open the lock file {path}: {error.strerror}. Check its permissions."
        ) from None

    if os.fstat(descriptor).st_uid != os.geteuid():
        os.close(descriptor)
        raise CommandError(f"The lock file {path} belongs to another user. Remove it.")

    # The previous holder may have deleted the file since it was opened here.
    lock = Lock(path, descriptor)
    if file_locks.try_lock(descriptor) and lock.is_held:
        return lock

    os.close(descriptor)
    return None


def lock_copy_name(cluster_name: str) -> tuple[str, Lock]:
    """Choose a free name for a copy of a cluster, such as "wordco-3f9a1", and lock it."""
    while True:
        # Six characters, a hyphen and five hex digits make the longest name that is allowed.
        name = f"{cluster_name[:6]}-{secrets.randbits(20):05x}"
        if lock := try_lock(lock_path(f"{name}{COPY_SUFFIX}")):
            return name, lock
