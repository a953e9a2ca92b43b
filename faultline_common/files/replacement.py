"""Atomically replace a user's file, keeping its owner, group and permissions.

Unlike faultline's own files (atomic_file.py), a user's file may be in a directory that someone else
can write to, while we run as root. The directory is therefore opened only once, and the new file's
owner is set through its descriptor. Swapping in a symlink cannot make root give away another file.
"""

from __future__ import annotations

import errno
import grp
import os
import pwd
import stat
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import BinaryIO

from faultline_common.reporting.output import print_text

PRIVATE = 0o600


@contextmanager
def replacing(
    path: Path,
    *,
    mode: int = 0o666,
    durable: bool = True,
    temporary_prefix: str = ".faultline",
    as_user: Callable[[], AbstractContextManager[None]] = nullcontext,
) -> Iterator[BinaryIO]:
    """Yield a temporary file that replaces ``path`` when the block exits without an exception.

    If the owner or the group cannot be kept, the file is still replaced, with a warning on standard
    error. A symlink at ``path`` is replaced rather than followed. Raises OSError on failure.

    - ``mode``: the permissions to use if there is no file to replace.
    - ``durable``: pass False to skip fsync if losing the file in a power cut is acceptable.
    - ``temporary_prefix``: the temporary file is named PREFIX.RANDOM.new.
    - ``as_user``: switches to the user on whose behalf root writes. That user must be allowed to
      replace the file, and owns it if it is new.
    """
    temporary = path.with_name(f"{temporary_prefix}.{os.urandom(8).hex()}.new")
    with _naming_in_errors(path), ExitStack() as cleanup:
        with as_user():
            directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
            cleanup.callback(os.close, directory)
            original = _regular_file_status(path, directory)
            file = cleanup.enter_context(_create(temporary, directory, mode))
            cleanup.callback(_remove, temporary, directory)

        if original:
            # The user may write here. Start again with a file that nobody else can have opened,
            # because it may be about to get another owner or stricter permissions.
            _remove(temporary, directory)
            file = cleanup.enter_context(_create(temporary, directory, PRIVATE))

        yield file
        file.flush()
        losses = _copy_access(original, file.fileno()) if original else []
        if durable:
            os.fsync(file.fileno())

        with as_user():
            os.replace(temporary.name, path.name, src_dir_fd=directory, dst_dir_fd=directory)
        if durable:
            os.fsync(directory)  # or a power cut could undo the rename

    if losses:
        print_text(
            f"Replaced {path}, but could not keep its {' or its '.join(losses)}. If that locks out "
            "its readers, fix it with `sudo chown`.",
            sys.stderr,
        )


@contextmanager
def _naming_in_errors(path: Path) -> Iterator[None]:
    """Make errors name the user's file rather than the temporary one."""
    try:
        yield
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None


def _regular_file_status(path: Path, directory: int) -> os.stat_result | None:
    try:
        status = os.stat(path.name, dir_fd=directory, follow_symlinks=False)
    except FileNotFoundError:
        return None
    return status if stat.S_ISREG(status.st_mode) else None


def _create(path: Path, directory: int, mode: int) -> BinaryIO:
    def open_in_directory(_path: str, flags: int) -> int:
        return os.open(path.name, flags, mode, dir_fd=directory)

    return open(path, "xb", opener=open_in_directory)


def _remove(path: Path, directory: int) -> None:
    with suppress(OSError):
        os.unlink(path.name, dir_fd=directory)


def _copy_access(original: os.stat_result, descriptor: int) -> list[str]:
    """Give a new file the original's owner, group and permissions, and describe what it lacks.

    The owner and group are set separately, because an ordinary user may only be allowed to set the
    group. The owner comes last, because the file is no longer ours to change after that.
    """
    created = os.fstat(descriptor)
    losses = []

    if created.st_gid != original.st_gid:
        try:
            os.fchown(descriptor, -1, original.st_gid)
        except OSError as error:
            losses.append(_describe_loss("group", _group_name(original.st_gid), error))

    os.fchmod(descriptor, original.st_mode & 0o777)

    if created.st_uid != original.st_uid:
        try:
            os.fchown(descriptor, original.st_uid, -1)
        except OSError as error:
            losses.insert(0, _describe_loss("owner", _user_name(original.st_uid), error))
    return losses


def _describe_loss(role: str, name: str, error: OSError) -> str:
    # In a user namespace, as in rootless mode, every unmapped user and group looks like "nobody".
    is_unmapped = error.errno == errno.EINVAL
    return role if is_unmapped else f"{role} ({name})"


def _user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def _group_name(gid: int) -> str:
    try:
        return grp.getgrgid(gid).gr_name
    except KeyError:
        return str(gid)
