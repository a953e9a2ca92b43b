"""Advisory locks on files and directories. The kernel releases them when their holder dies.

The filelock package is slow to import and cannot lock a directory, so this calls `flock` directly.
"""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager


def lock(descriptor: int, *, shared: bool = False) -> None:
    """Lock an open file, waiting for as long as another process holds a conflicting lock."""
    fcntl.flock(descriptor, fcntl.LOCK_SH if shared else fcntl.LOCK_EX)


def try_lock(descriptor: int, *, shared: bool = False) -> bool:
    """Lock an open file without waiting. Return False if another process holds the lock."""
    try:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


@contextmanager
def locked(path: str | os.PathLike[str]) -> Iterator[None]:
    """Hold an exclusive lock on a directory, or on a file, which is created if necessary."""
    flags = os.O_RDONLY if os.path.isdir(path) else os.O_WRONLY | os.O_CREAT
    descriptor = os.open(path, flags, 0o666)
    try:
        lock(descriptor)
        yield
    finally:
        os.close(descriptor)
