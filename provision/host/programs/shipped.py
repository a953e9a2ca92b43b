"""The files that hosts get for one of the user's own programs, as an archive."""

from __future__ import annotations

import io
import os
import re
import shlex
import tarfile
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from zlib import crc32

from provision.host.actions import PreconditionError
from provision.system_programs import is_linux

#: Most bytes of a program's files.
LARGEST = 256 << 20


def archive(
    program: str, words: Iterable[str], files: Iterable[str], folder: Path, data: str
) -> bytes:
    """Return a tar file with the files below `folder` that `words` name, and those of `files`.

    `data` is the program's folder on the host. Equal files give equal bytes. Raises
    PreconditionError.
    """
    parts = (part.removeprefix(f"{data}/") for word in words for part in _parts(word))
    named = [part for part in parts if not os.path.isabs(part) and os.path.isfile(folder / part)]
    content, size, seen = io.BytesIO(), 0, set()
    with tarfile.open(fileobj=content, mode="w") as tar:
        for name in dict.fromkeys(map(os.path.normpath, [*named, *files])):
            top = folder / name
            where = f"[[programs]] {program}: {top}"
            if name.split("/")[0] in ("", ".."):
                raise PreconditionError(
                    f"{where} is outside the inventory's directory. Copy it into that directory."
                )
            if not top.exists():
                raise PreconditionError(f"{where} does not exist.")
            for path in _tree(top, folder):
                if path in seen:
                    continue
                seen.add(path)
                size += path.stat().st_size if path.is_file() else 0
                if size > LARGEST:
                    raise PreconditionError(
                        f"{where} puts the program's files over the {LARGEST >> 20} MiB limit. Copy"
                        " large files to the hosts yourself, and refer to them by absolute path."
                    )
                _add(tar, path, folder)
    return content.getvalue()


def _parts(word: str) -> Iterator[str]:
    """Yield all that may name a file in a word: itself, the words of a shell line, an option's
    value, the items of a list."""
    yield from (word, word.partition("=")[2])
    lexer = shlex.shlex(word, posix=True, punctuation_chars=True)
    lexer.whitespace_split, lexer.commenters = True, ""
    parts = word.split()
    with suppress(ValueError):  # an open quote: it is no shell line
        parts = list(lexer)
    if parts == [word]:
        parts = re.split("[=,:@]", word)
    for part in dict.fromkeys(parts):
        if part and len(part) < len(word):
            yield from _parts(re.sub(r"^\$\{?(HOME|PWD)\}?/", "", part))


def _tree(path: Path, folder: Path, above: tuple[Path, ...] = ()) -> Iterator[Path]:
    """Yield a file, or a folder and all in it, also through links. Raises PreconditionError."""
    if path.is_file():
        yield path
    elif path.is_dir() and path.name != "__pycache__":
        real = path.resolve()
        if not real.is_relative_to(folder.resolve()):
            raise PreconditionError(
                f"{path} points outside the inventory's directory. Replace the link with a copy."
            )
        if real in above:
            raise PreconditionError(
                f"{path} links to one of its parent directories. Remove the link."
            )
        yield path
        for child in sorted(path.iterdir()):
            yield from _tree(child, folder, (*above, real))


def _add(tar: tarfile.TarFile, path: Path, folder: Path) -> None:
    entry = tarfile.TarInfo(str(path.relative_to(folder)))
    if entry.name == ".":  # provision sets that folder's mode
        return
    data = b"" if path.is_dir() else _content(path, folder)
    entry.type, entry.size = tarfile.DIRTYPE if path.is_dir() else tarfile.REGTYPE, len(data)
    entry.mode = path.stat().st_mode & 0o755 | (0o700 if path.is_dir() else 0o600)
    # By this time hosts tell versions apart, and Python does not run its old bytecode.
    entry.mtime = crc32(data) >> 2
    tar.addfile(entry, io.BytesIO(data))


def _content(path: Path, folder: Path) -> bytes:
    """Read a file. Raises PreconditionError if a link leads out of the folder: another user may
    have put it there, and root can read more."""
    with path.open("rb") as file:
        real = os.path.realpath(f"/proc/self/fd/{file.fileno()}" if is_linux() else path)
        if not real.startswith(f"{os.path.realpath(folder)}/"):
            raise PreconditionError(
                f"{path} points outside the inventory's directory. Replace the link with a copy."
            )
        return file.read()
