"""Detect files that may have been replaced without a change in size or mtime.

`cp -p`, `mv` and `rsync --times` preserve the mtime but update the ctime. Changing permissions or
adding a hard link also updates the ctime, but that only causes a harmless recount. Remote files
have no ctime, so they are compared by version instead (see ``storage.status``).
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from wc.inputs import storage
from wc.jobs.manifests.manifest import InputFile


def inode_changed_ns(file: InputFile) -> int:
    """Return a file's ctime in nanoseconds.

    Returns 0 for URLs, missing files and files whose size or mtime has changed.
    """
    try:
        status = None if storage.is_url(file.path) else os.stat(file.path)
    except OSError:
        return 0
    same = status and (status.st_size, status.st_mtime_ns) == (file.size, file.mtime_ns)
    return status.st_ctime_ns if status and same else 0


def maybe_replaced(files: Iterable[InputFile], since_ns: int) -> list[str]:
    """Return the paths of files whose inode changed after ``since_ns``."""
    return [file.path for file in files if inode_changed_ns(file) > since_ns]
