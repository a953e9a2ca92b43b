"""Files that may have been replaced by others of the same size and modification time.

`cp -p`, `mv` and `rsync --times` keep both. The inode's change time differs then, but also after
chmod or a new hard link. So such a file is counted again, which changes nothing if it is the same.
For a URL, the version in storage.status tells.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from wc.inputs import storage
from wc.jobs.manifests.manifest import InputFile


def inode_changed_ns(file: InputFile) -> int:
    """Return the change time (ns) of a file's inode; 0 for a URL, and if the file is gone or has
    another size or modification time."""
    try:
        status = None if storage.is_url(file.path) else os.stat(file.path)
    except OSError:
        return 0
    same = status and (status.st_size, status.st_mtime_ns) == (file.size, file.mtime_ns)
    return status.st_ctime_ns if status and same else 0


def maybe_replaced(files: Iterable[InputFile], since_ns: int) -> list[str]:
    """Return the paths of files whose inode changed after ``since_ns``."""
    return [file.path for file in files if inode_changed_ns(file) > since_ns]
