"""Give plain-process hosts a short, simple path to a data directory that does not have one.

A Unix socket's path is limited to about 100 bytes, and a user's program may create sockets in
`{data}` or use that placeholder without quotes. The hosts therefore reach such a directory through
a symbolic link, which is kept in a private directory under /var/tmp:

    /var/tmp/faultline-1000-5f3a9c1e/link -> /home/José García/.local/share/faultline/laptop

Every command restores the link if it is missing.
"""

from __future__ import annotations

import os
import shutil
import stat
import time
from contextlib import suppress
from pathlib import Path
from zlib import crc32

from faultline_common.reporting.exit_codes import UsageError
from provision.inventory.schema import Inventory

#: The name of a data directory that is reached through a link.
LINKED = "linked-hosts"


def short_path(data: str, cluster: str) -> str:
    """Return a cluster's path to `data`. Raises UsageError if another user could redirect it."""
    checksum = crc32(os.fsencode(f"{data}/{cluster}"))
    private = Path(f"/var/tmp/faultline-{os.geteuid()}-{checksum:08x}")  # noqa: S108
    with suppress(OSError):
        _require_private(private)
    return f"{private}/link/{LINKED}"


def create(inventory: Inventory) -> None:
    """Create the cluster's link if it needs one. Raises UsageError on failure."""
    if not inventory.cluster.linked_data:
        return

    link = Path(inventory.hosts[0].data).parent
    target = Path(inventory.cluster.linked_data).parent
    try:
        # Check that the real path is UTF-8, because Redis includes it in replies that we decode.
        bytes(target).decode()
        _make_link(link, target)
    except UnicodeDecodeError:
        raise UsageError(
            f"The data directory's path, {str(target)!r}, is not valid UTF-8. Set XDG_DATA_HOME to"
            " another directory."
        ) from None
    except OSError as error:
        raise UsageError(
            f"Cannot create {link}, the hosts' link to {target}: {error.strerror}. Make both places"
            " writable, or set XDG_DATA_HOME to a short path without special characters."
        ) from None


def _make_link(link: Path, target: Path) -> None:
    """Create `target`, and a symlink to it in a directory that only we can change."""
    target.mkdir(0o700, parents=True, exist_ok=True)
    link.parent.mkdir(0o700, exist_ok=True)
    _require_private(link.parent)

    # While the link was missing, a running program may have created a real directory in its place.
    if link.is_dir() and not link.is_symlink():
        link.rename(link.with_name(f"stray-{time.time_ns()}"))
    with suppress(FileExistsError):
        link.symlink_to(target)


def remove_if_unused(inventory: Inventory) -> None:
    """Remove the cluster's link once its last host is gone."""
    data = inventory.cluster.linked_data
    if data and not Path(data, inventory.cluster.name).exists():
        link = Path(inventory.hosts[0].data).parent
        shutil.rmtree(link.parent, ignore_errors=True)


def _require_private(directory: Path) -> None:
    status = directory.lstat()
    is_our_directory = status.st_uid == os.geteuid() and stat.S_ISDIR(status.st_mode)
    others_can_write = status.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    if not is_our_directory or others_can_write:
        raise UsageError(
            f"The hosts need a link in {directory}, but other users can change that directory."
            " Remove it, or ask an administrator to do so."
        )
