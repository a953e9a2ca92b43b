"""Safely unpack untrusted archives.

Only regular files are extracted. They cannot escape the target directory, and their total size is
limited.
"""

from __future__ import annotations

import lzma
import shutil
import stat
import tarfile
import zlib
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path, PurePosixPath
from typing import IO
from zipfile import BadZipFile, ZipFile

from provision.reporting.formats import format_size

TARS = (".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tbz2", ".tar.xz", ".txz")
ARCHIVES = (".zip", *TARS)
#: Archive formats that we recognize but cannot unpack.
UNSUPPORTED = (".rar", ".7z")
#: Each file counts as at least this many bytes, so the size limit also caps the number of files.
BLOCK = 4096
#: The exceptions raised for corrupt, encrypted or unsupported archives.
ERRORS = (
    OSError, EOFError, RuntimeError, ValueError, BadZipFile, tarfile.TarError, zlib.error,
    lzma.LZMAError,
)  # fmt: skip
#: A file's name, its size in bytes, and a function that opens it.
Member = tuple[str, int, Callable[[], IO[bytes] | None]]


class CannotUnpack(Exception):
    """Raised when an archive is unreadable or too large."""


def unpack(archive: Path, folder: Path, limit: int) -> int:
    """Unpack an archive and return its unpacked size in bytes.

    Raises CannotUnpack if the archive is unreadable or its contents exceed ``limit`` bytes.
    """
    size = 0
    try:
        for name, length, opened in _members(archive):
            size += max(length, BLOCK)
            if size > limit:
                raise CannotUnpack(f"The archive unpacks to more than {format_size(limit)}.")
            parts = PurePosixPath(name.replace("\\", "/")).parts
            target = folder.joinpath(*(part for part in parts if part not in ("/", "..")))
            target.parent.mkdir(parents=True, exist_ok=True)
            if source := opened():
                with source, target.open("wb") as file:
                    shutil.copyfileobj(source, file)
    except ERRORS as error:
        raise CannotUnpack(str(error) or type(error).__name__) from None
    return size


def _members(archive: Path) -> Iterator[Member]:
    """Yield the regular files in an archive.

    Links are skipped because they could point outside the archive.
    """
    if archive.name.lower().endswith(TARS):
        with tarfile.open(archive) as tar:
            for member in tar:
                if member.isreg():
                    yield member.name, member.size, partial(tar.extractfile, member)
        return
    with ZipFile(archive) as file:
        for info in file.infolist():
            if not info.is_dir() and not stat.S_ISLNK(info.external_attr >> 16):
                yield info.filename, info.file_size, partial(file.open, info)
