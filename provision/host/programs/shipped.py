"""Pack a user program's files into an archive for upload to the hosts."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from provision.host.actions import PreconditionError
from wc.core.files.archive import ArchiveError, pack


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
    try:
        return pack([*named, *files], folder, "inventory")
    except ArchiveError as error:
        raise PreconditionError(f"[[programs]] {program}: {error}") from None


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
