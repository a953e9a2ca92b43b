"""Pack a user program's files into an archive for upload to the hosts."""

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

#: The maximum total size of a program's files, in bytes.
LARGEST = 256 << 20


def archive(
    program: str, words: Iterable[str], files: Iterable[str], folder: Path, data: str
) -> bytes:
    """Build a reproducible tar archive of a program's files.

    The archive contains `files`, plus any files that appear in the command-line arguments `words`.
    Paths are relative to `folder`. `data` is the program's working directory on the host.

    Raises PreconditionError if a file is missing or outside `folder`, if a symlink forms a loop, or
    if the files exceed the size limit.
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
    """Yield every part of a command-line argument that could be a file name.

    This covers the argument itself, the words of a nested shell command, option values and list
    items.
    """
    yield from (word, word.partition("=")[2])
    lexer = shlex.shlex(word, posix=True, punctuation_chars=True)
    lexer.whitespace_split, lexer.commenters = True, ""
    parts = word.split()
    with suppress(ValueError):  # an unclosed quote means this is not a shell command
        parts = list(lexer)
    if parts == [word]:
        parts = re.split("[=,:@]", word)
    for part in dict.fromkeys(parts):
        if part and len(part) < len(word):
            yield from _parts(re.sub(r"^\$\{?(HOME|PWD)\}?/", "", part))


def _tree(path: Path, folder: Path, above: tuple[Path, ...] = ()) -> Iterator[Path]:
    """Yield `path` and everything under it, following symlinks.

    Raises PreconditionError if a symlink to a directory points outside `folder` or forms a loop.
    """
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
    if entry.name == ".":  # provisioning sets the top directory's mode
        return
    data = b"" if path.is_dir() else _content(path, folder)
    entry.type, entry.size = tarfile.DIRTYPE if path.is_dir() else tarfile.REGTYPE, len(data)
    entry.mode = path.stat().st_mode & 0o755 | (0o700 if path.is_dir() else 0o600)
    # Derive the mtime from the content, so that hosts notice changes and Python does not use stale
    # bytecode.
    entry.mtime = crc32(data) >> 2
    tar.addfile(entry, io.BytesIO(data))


def _content(path: Path, folder: Path) -> bytes:
    """Read a file, raising PreconditionError if it resolves to a path outside `folder`.

    Without this check, a user could plant a symlink to obtain a file that only root can read.
    """
    with path.open("rb") as file:
        real = os.path.realpath(f"/proc/self/fd/{file.fileno()}" if is_linux() else path)
        if not real.startswith(f"{os.path.realpath(folder)}/"):
            raise PreconditionError(
                f"{path} points outside the inventory's directory. Replace the link with a copy."
            )
        return file.read()
