"""Track which files in a watched directory could not be counted, and why.

Changes are appended to a log so that the list survives driver restarts. A file is removed from the
list if it is counted later.
"""

from __future__ import annotations

import logging
import re
from pathlib import Path

from faultline_common.files.redaction import printable
from wc.jobs import spare_copies
from wc.protocol.job_progress import SplitError

log = logging.getLogger(__name__)

#: A log of [path, reason] rows in the job directory. An empty reason clears the entry.
NAME = "left_out.jsonl"

#: The endings that editors, browsers and transfer tools give to unfinished files, in lowercase.
TEMPORARY = (
    *("~", ".swp", ".tmp", ".temp", ".gstmp", "._copying_", ".part", ".partial", ".filepart"),
    *(".crdownload", ".crswap", ".opdownload", ".download", ".downloading", ".uploading"),
    *(".incomplete", ".inprogress", ".in-progress", ".aria2", ".!qb", ".!ut", ".!sync"),
)
#: Vim's test for a writable directory, Emacs's auto-save files, Office's lock files, and the name
#: that inotify reports for a file opened with O_TMPFILE.
SCRATCH = re.compile(r"4913|#.*#|~\$.*|#\d+")


def is_temporary(name: str) -> bool:
    """Return True for the names of hidden and temporary files, which streams ignore."""
    return name.startswith(".") or name.lower().endswith(TEMPORARY) or bool(SCRATCH.fullmatch(name))


def read(job: Path) -> dict[str, str]:
    """Return a stream's skipped files as {path: reason}, given its job directory."""
    reasons: dict[str, str] = dict(spare_copies.read_log(job / NAME))
    return {path: reason for path, reason in reasons.items() if reason}


def as_dead(job: Path, host: str) -> dict[str, SplitError]:
    """Return the skipped files in the same format as failed splits, for use in job summaries.

    The keys have the form HOST/DIRECTORY/FILE.
    """
    errors = {}
    for path, reason in read(job).items():
        directory_and_file = "/".join(path.split("/")[-2:])
        errors[f"{host}/{printable(directory_and_file)}"] = SplitError(error=reason, path=path)
    return errors


def clear(job: Path) -> None:
    """Clear the list of skipped files after the job has been updated."""
    spare_copies.remove(job / NAME)


class LeftOut:
    """The list of files that a stream has skipped, stored in the job directory."""

    def __init__(self, job: Path) -> None:
        self._job = job
        self._reasons = read(job)

    def __contains__(self, path: object) -> bool:
        return path in self._reasons

    def note(self, path: str, reason: str) -> None:
        """Record why a file was skipped, or remove it from the list if ``reason`` is empty.

        Raises OSError if the change cannot be saved.
        """
        if self._reasons.get(path, "") == reason:
            return
        spare_copies.append(self._job / NAME, [[path, reason]])
        if reason:
            log.warning("not counted: %s", reason)
            self._reasons[path] = reason
        else:
            del self._reasons[path]
