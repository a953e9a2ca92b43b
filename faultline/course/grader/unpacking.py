"""Unpack students' archives.

Archives are untrusted, so only their regular files are extracted. These cannot escape the target
directory, and their total size is limited.
"""

from __future__ import annotations

import lzma
import shutil
import stat
import tarfile
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path, PurePosixPath
from typing import IO
from zipfile import BadZipFile, ZipFile

from faultline.course.grader.sandbox.generated_files import is_generated
from faultline_common.reporting.formats import format_size

TARS = (".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tbz2", ".tar.xz", ".txz")
ARCHIVES = (".zip", *TARS)
#: Each file counts as at least this many bytes, so the size limit also caps the number of files.
MIN_FILE_BYTES = 4096
#: The exceptions raised for corrupt, encrypted or unsupported archives.
UNPACK_ERRORS = (
    OSError,
    EOFError,
    RuntimeError,
    ValueError,
    BadZipFile,
    tarfile.TarError,
    zlib.error,
    lzma.LZMAError,
)


class CannotUnpack(Exception):
    """Raised when an archive is unreadable or too large."""


@dataclass(frozen=True)
class _Member:
    """A regular file in an archive. ``size`` is its unpacked size in bytes."""

    name: str
    size: int
    open: Callable[[], IO[bytes] | None]

    @property
    def path(self) -> PurePosixPath:
        """Where to put the file. This is relative, even if its name is absolute or has `..`."""
        parts = PurePosixPath(self.name.replace("\\", "/")).parts
        safe_parts = [part for part in parts if part.strip("/") not in ("", "..")]
        return PurePosixPath(*safe_parts)

    def extract(self, folder: Path) -> None:
        target = folder / self.path
        target.parent.mkdir(parents=True, exist_ok=True)

        if source := self.open():
            with source, target.open("wb") as file:
                shutil.copyfileobj(source, file)


def is_archive(path: Path) -> bool:
    """Return whether a file's name is that of an archive that we can unpack."""
    return path.name.lower().endswith(ARCHIVES)


def unpack(archive: Path, folder: Path, limit: int) -> int:
    """Unpack an archive, except for generated files, and return the unpacked size in bytes.

    Raises CannotUnpack if the archive is unreadable or its contents exceed ``limit`` bytes.
    """
    is_tar = archive.name.lower().endswith(TARS)
    members = _tar_members(archive) if is_tar else _zip_members(archive)

    total_bytes = 0
    try:
        for member in members:
            if any(map(is_generated, (member.path, *member.path.parents))):
                continue

            total_bytes += max(member.size, MIN_FILE_BYTES)
            if total_bytes > limit:
                raise CannotUnpack(f"The archive unpacks to more than {format_size(limit)}.")
            member.extract(folder)
    except UNPACK_ERRORS as error:
        raise CannotUnpack(str(error) or type(error).__name__) from None

    return total_bytes


def _tar_members(archive: Path) -> Iterator[_Member]:
    """Yield the regular files in a tar archive, but no links, which could point outside it."""
    with tarfile.open(archive) as tar:
        for entry in tar:
            if entry.isreg():
                yield _Member(entry.name, entry.size, partial(tar.extractfile, entry))


def _zip_members(archive: Path) -> Iterator[_Member]:
    """Yield the regular files in a zip archive, but no links, which could point outside it."""
    with ZipFile(archive) as zip_file:
        for entry in zip_file.infolist():
            unix_mode = entry.external_attr >> 16
            is_directory = entry.filename.endswith(("/", "\\"))  # PowerShell writes backslashes
            if not is_directory and not stat.S_ISLNK(unix_mode):
                yield _Member(entry.filename, entry.file_size, partial(zip_file.open, entry))
