"""The files that were in a watched directory before its stream began, which are not counted.

They are listed when the stream is prepared. A file's timestamp would not tell, because the clock
may have been stepped before or after the file arrived.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

from wc.jobs import spare_copies
from wc.jobs.job_folder import EXISTING_FILES


def record(watched: str, job: Path) -> None:
    """List the files that are in the ``watched`` directory now."""
    ctimes = {}
    with os.scandir(watched) as entries:
        for entry in entries:
            with suppress(FileNotFoundError):
                ctimes[entry.name] = entry.stat(follow_symlinks=False).st_ctime_ns
    spare_copies.write(job / EXISTING_FILES, json.dumps(ctimes).encode())


class EarlierFiles:
    """The entries of a watched directory that have not changed since before the stream.

    If the list is lost, these are the entries whose ctime is before the Unix time ``created``.
    """

    def __init__(self, job: Path, created: float) -> None:
        self._created = created
        self._ctimes: dict[str, int] | None = None
        with suppress(OSError, ValueError):
            self._ctimes = json.loads(spare_copies.read(job / EXISTING_FILES))

    def was_written_later(self, entry: os.DirEntry[str]) -> bool:
        """Return True if an entry is new, or if its contents have changed since the stream began.

        A change of owner or permissions does not count.
        """
        if entry in self:
            return False
        if self._ctimes is None or entry.name not in self._ctimes:
            return True
        return entry.stat(follow_symlinks=False).st_mtime_ns > self._ctimes[entry.name]

    def __contains__(self, entry: os.DirEntry[str]) -> bool:
        # For a symlink, use the age of the link rather than its target.
        status = entry.stat(follow_symlinks=False)
        if self._ctimes is None:
            return status.st_ctime <= self._created
        return self._ctimes.get(entry.name) == status.st_ctime_ns
