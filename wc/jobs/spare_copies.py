"""Keep a second copy of each file that a job cannot do without.

The other hosts cannot always replace such a file. They only get a manifest once the driver has sent
it, and they only learn which files a watched directory has received when the stream ends. Each of
these files therefore has a checksum (faultline_common/files/checked_json.py), and a spare copy in
NAME.spare. Readers use whichever copy is intact, and the driver repairs the other one
(wc/driver/file_repair.py).

A spare is removed before its file changes, so it is never out of date. It means nothing without
that file. Every change holds a lock on the directory, so that a repair cannot undo another write.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import Any

from faultline_common.files import atomic_file, checked_json, json_lines
from faultline_common.files.checked_json import ChecksumError
from faultline_common.files.file_locks import locked

log = logging.getLogger(__name__)

SUFFIX = ".spare"


def spare_of(path: Path) -> Path:
    return path.with_name(path.name + SUFFIX)


# Files that are replaced as a whole.


def read(path: Path) -> bytes:
    """Return a file's text.

    Raises FileNotFoundError if the file is missing, and ChecksumError if no copy is intact.
    """
    try:
        return checked_json.verified(path.read_bytes())
    except ChecksumError:
        return checked_json.verified(_bytes_of(spare_of(path)))


def read_first_line(path: Path) -> bytes:
    """Like `read`, but skip the rest of the file if both copies begin with the same line."""
    line = _first_line(path)
    with suppress(FileNotFoundError):
        if line.endswith(b"\n") and line == _first_line(spare_of(path)):
            return line[checked_json.CHECKSUM_BYTES :]
    return read(path).partition(b"\n")[0]


def write(path: Path, text: bytes) -> None:
    """Replace a file atomically and durably. Raises OSError on failure."""
    stored = checked_json.add_checksum(text)
    with _changing(path):
        spare_of(path).unlink(missing_ok=True)
        atomic_file.write(path, stored)
        # Syncing the spare would delay every job. The driver replaces it after a power cut.
        with suppress(OSError):
            _write_copy(spare_of(path), stored, like=path, durable=False)


def rename(source: Path, target: Path, *, durable: bool = True) -> None:
    """Rename a file within its directory. Raises FileNotFoundError if it is missing."""
    with _changing(source):
        source.stat()  # leave the target alone if there is nothing to rename
        spare_of(target).unlink(missing_ok=True)
        atomic_file.rename(source, target, durable=durable)
        with suppress(FileNotFoundError):
            spare_of(source).replace(spare_of(target))


def remove(path: Path) -> None:
    """Remove a file or a log, if it exists."""
    with suppress(FileNotFoundError), _changing(path):
        path.unlink(missing_ok=True)
        spare_of(path).unlink(missing_ok=True)


def keep_damaged(path: Path) -> None:
    """Copy a damaged file to NAME.damaged, in place of any earlier one, before it is replaced."""
    atomic_file.write(path.with_name(f"{path.name}.damaged"), path.read_bytes())


def describe_loss(path: Path) -> str:
    """Explain what to do about a job's specification or manifest that has no intact copy."""
    return (
        f"{path} is corrupt, and so is its spare copy. The driver restores it once all replicas "
        "are reachable. If none of them has it, run "
        f"`fab cancel-job --job {path.parent.name}` and start the job again."
    )


def repair(path: Path) -> None:
    """Replace a damaged file with its spare, or a damaged or missing spare with the file.

    Raises ChecksumError if no copy is intact, and OSError if the repair cannot be written.
    """
    spare = spare_of(path)
    with suppress(FileNotFoundError), _changing(path):
        stored = path.read_bytes()
        spare_stored = _bytes_of(spare)
        try:
            checked_json.verified(stored)
        except ChecksumError:
            checked_json.verified(spare_stored)
            _write_copy(path, spare_stored, like=spare)
            log.warning("%s was damaged, and has been restored from its spare copy", path)
            return

        if spare_stored != stored:
            _write_copy(spare, stored, like=path)
            log.info("%s was damaged or missing, and has been written again", spare)


# Logs. A log that is cut off at the end of a line looks complete, so the longer copy wins.


def read_log(path: Path) -> list[Any]:
    """Return the rows of a log. A missing log has no rows."""
    if not path.exists():
        return []
    return max(_rows_until_damage(path), _rows_until_damage(spare_of(path)), key=len)


def append(path: Path, rows: Iterable[Any]) -> None:
    """Durably append rows to a log. Raises OSError, and adds nothing, if that fails."""
    rows = list(rows)
    spare = spare_of(path)
    with _changing(path):
        if _size_of(path) != _size_of(spare):
            _repair_log(path)
        json_lines.append(path, rows, encode=checked_json.encode)
        with suppress(OSError):  # the next call repairs the spare
            json_lines.append(spare, rows, encode=checked_json.encode)


def repair_log(path: Path) -> None:
    """Make both copies of a log complete. Raises OSError if the repair cannot be written."""
    with suppress(FileNotFoundError), _changing(path):
        if _bytes_of(path) != _bytes_of(spare_of(path)):
            _repair_log(path)


def _repair_log(path: Path) -> None:
    if not path.exists():
        spare_of(path).unlink(missing_ok=True)
        return

    stored = b"".join(checked_json.encode(row) + b"\n" for row in read_log(path))
    copies = (path, spare_of(path))
    outdated = [copy for copy in copies if _bytes_of(copy) != stored]
    if len(outdated) == len(copies) and spare_of(path).exists():
        keep_damaged(path)  # the rows after the damage may exist nowhere else
    for copy in outdated:
        atomic_file.write(copy, stored)
        log.warning("%s was damaged or incomplete, and has been written again", copy)


def _rows_until_damage(path: Path) -> list[Any]:
    """Return the rows before the first damaged line. Later rows would be in the wrong positions."""
    rows = []
    for line in _bytes_of(path).split(b"\n"):
        if not line.strip(b"\0"):  # a power cut can leave a line of zeros
            continue
        try:
            rows.append(checked_json.decode(line))
        except ChecksumError:
            break
    return rows


def _changing(path: Path) -> AbstractContextManager[None]:
    """Lock a file's directory. Raises FileNotFoundError if the directory is missing."""
    return locked(f"{path.parent}/.")  # the dot stops `locked` from creating a file


def _write_copy(path: Path, stored: bytes, *, like: Path, durable: bool = True) -> None:
    """Write a copy of the file ``like``. It keeps the mtime, which tells when a revision began."""
    mtime_ns = like.stat().st_mtime_ns
    atomic_file.write(path, stored, durable=durable)
    os.utime(path, ns=(mtime_ns, mtime_ns))


def _first_line(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.readline()


def _bytes_of(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""


def _size_of(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0
