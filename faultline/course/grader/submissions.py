"""Find submissions by searching directories and archives recursively for worker.py.

Each student has one top-level directory or archive. A missing or ambiguous submission is reported
with a reason, so that no student is silently skipped.

Archives are untrusted, so only their regular files are extracted. These cannot escape the target
directory, and their total size is limited.
"""

from __future__ import annotations

import hashlib
import lzma
import shutil
import stat
import tarfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby
from pathlib import Path, PurePosixPath
from tempfile import mkdtemp
from typing import IO
from zipfile import BadZipFile, ZipFile

from faultline.course.grader.escaping import plain
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_size
from faultline_common.wording import plural, sentence

#: A directory that contains this file is a submission.
WORKER = "worker.py"
#: Generated files and directories to ignore, in addition to hidden ones.
IGNORED = ("__MACOSX", "__pycache__", "site-packages", "node_modules", "Thumbs.db", "desktop.ini")
#: The maximum unpacked size of one student's archives, and of an archive for the whole course.
STUDENT_BYTES, COURSE_BYTES = 256 << 20, 8 << 30
#: The maximum nesting depth for directories and archives.
MAX_DEPTH = 8
SHOWN = 3
TARS = (".tar", ".tar.gz", ".tgz", ".tar.bz2", ".tbz2", ".tar.xz", ".txz")
ARCHIVES = (".zip", *TARS)
#: Archive formats that we recognize but cannot unpack.
UNSUPPORTED = (".rar", ".7z")
#: Each file counts as at least this many bytes, so the size limit also caps the number of files.
BLOCK = 4096
#: The exceptions raised for corrupt, encrypted or unsupported archives.
UNPACK_ERRORS = (
    OSError, EOFError, RuntimeError, ValueError, BadZipFile, tarfile.TarError, zlib.error,
    lzma.LZMAError,
)  # fmt: skip
#: A file's name, its size in bytes, and a function that opens it.
Member = tuple[str, int, Callable[[], IO[bytes] | None]]


@dataclass(frozen=True)
class Submission:
    """A student's submission.

    ``folder`` is the directory that contains worker.py, and ``digest`` is a hash of its files. If
    the submission cannot be graded, ``reason`` explains why.
    """

    name: str
    folder: Path = Path()
    digest: str = ""
    reason: str = ""


def find(typed: str, scratch: Path, output: Path) -> list[Submission]:
    """Return the submissions in a directory or archive, sorted by name.

    Archives are unpacked into ``scratch``. The ``output`` directory is excluded from the search.

    Raises UsageError if the path is not a directory or a valid archive, or if it is empty.
    """
    given = Path(typed).absolute()
    top = given
    if given.is_file():
        if not given.name.lower().endswith(ARCHIVES):
            raise UsageError(f"{typed} must be a directory or an archive ({', '.join(ARCHIVES)}).")
        top = Path(mkdtemp(dir=scratch), given.name)
        top.mkdir()
        try:
            unpack(given, top, COURSE_BYTES)
        except CannotUnpack as error:
            raise UsageError(f"Cannot unpack {typed}: {error}") from None
        while not _worker(top) and len(inner := _visible(top)) == 1 and inner[0].is_dir():
            top = inner[0]
    elif not given.is_dir():
        raise UsageError(f"The directory {typed} does not exist.")
    entries = sorted((path for path in _visible(top) if path != output), key=_student)
    if not entries:
        raise UsageError(
            f"{typed} is empty. Specify a directory that contains either {WORKER} or one "
            "submission per student."
        )
    if _worker(top) or not any(map(_may_contain_submission, entries)):
        return [_submission(_student(given), [top], scratch, output)]
    return [
        _submission(name, list(paths), scratch, output)
        for name, paths in groupby(entries, key=_student)
    ]


def _student(path: Path) -> str:
    """Derive a student's name from a path. For example, `ada.zip` and `ada/` both give "ada"."""
    if path.is_dir():
        return path.name
    suffix = next((end for end in ARCHIVES if path.name.lower().endswith(end)), path.suffix)
    return path.name[: len(path.name) - len(suffix)]


def _submission(name: str, paths: Sequence[Path], scratch: Path, output: Path) -> Submission:
    name, search = plain(name), _Search(scratch)
    try:
        for path in paths:
            search.visit(path, path.name)
        # An archive and its unpacked copy count as one submission.
        found = {_digest(folder, output): folder for folder in search.found.values()}
        if len(found) == 1 and not search.unread:
            ((key, folder),) = found.items()
            return Submission(name, folder, key)
    except OSError as error:
        return Submission(name, reason=f"Cannot read the submission: {error}")
    if search.unread:
        reason = " ".join(map(sentence, search.unread))
    elif found:
        places = _abbreviate(list(search.found))
        reason = f"Found {WORKER} in {len(search.found)} directories ({places}). Keep only one."
    elif search.others:
        reason = f"{WORKER} is missing. The submission contains only {_abbreviate(search.others)}."
    else:
        reason = "The submission is empty."
    return Submission(name, reason=plain(reason))


@dataclass
class _Search:
    """Searches one student's files for worker.py, and records anything it could not search."""

    scratch: Path
    found: dict[str, Path] = field(default_factory=dict)
    unread: list[str] = field(default_factory=list)
    others: list[str] = field(default_factory=list)
    _bytes: int = 0

    def visit(self, path: Path, place: str, depth: int = 0) -> None:
        """Search a directory or file recursively. ``place`` is the path to show in messages."""
        name = path.name.lower()
        if depth > MAX_DEPTH:
            self.unread.append(f"{place} is nested more than {plural(MAX_DEPTH, 'level')} deep.")
        elif path.is_dir():
            if _worker(path):
                self.found[place] = path
                return
            for inner in _visible(path):
                if not inner.is_symlink():  # a symlink could point outside or form a loop
                    self.visit(inner, f"{place}/{inner.name}", depth + 1)
        elif name.endswith(ARCHIVES):
            folder = Path(mkdtemp(dir=self.scratch))
            try:
                self._bytes += unpack(path, folder, STUDENT_BYTES - self._bytes)
            except CannotUnpack as error:
                self.unread.append(f"Cannot unpack {place}: {error}")
            else:
                self.visit(folder, place, depth + 1)
        elif name.endswith(UNSUPPORTED):
            self.unread.append(f"Cannot unpack {place}. Use a .zip file or a directory instead.")
        else:
            self.others.append(place)


def _digest(folder: Path, output: Path) -> str:
    """Hash the names and contents of a directory's files, excluding ``output``."""
    total = hashlib.sha256()
    for path in sorted(folder.rglob("*")):
        if "__pycache__" in path.parts or output in (path, *path.parents):
            continue
        total.update(f"{path.relative_to(folder)}\0".encode(errors="surrogateescape"))
        if path.is_symlink():
            total.update(str(path.readlink()).encode(errors="surrogateescape"))
        elif path.is_file():
            with path.open("rb") as file:
                total.update(hashlib.file_digest(file, "sha256").digest())
    return total.hexdigest()[:16]


def _may_contain_submission(path: Path) -> bool:
    return path.is_dir() or path.name.lower().endswith((*ARCHIVES, *UNSUPPORTED))


def _worker(folder: Path) -> bool:
    return any(path.name.lower() == WORKER for path in folder.iterdir())


def _visible(folder: Path) -> list[Path]:
    paths = sorted(folder.iterdir())
    return [path for path in paths if not path.name.startswith(".") and path.name not in IGNORED]


def _abbreviate(names: Sequence[str]) -> str:
    more = f" and {len(names) - SHOWN} more" if len(names) > SHOWN else ""
    return ", ".join(names[:SHOWN]) + more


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
    except UNPACK_ERRORS as error:
        raise CannotUnpack(str(error) or type(error).__name__) from None
    return size


def _members(archive: Path) -> Iterator[Member]:
    """Yield the regular files in an archive, but no links, which could point outside it."""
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
