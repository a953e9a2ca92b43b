"""Find the local files that match a glob, or match paths against it without looking at any files.

Both follow the same rules, but matching also works for remote and deleted files. As in the shell,
``**`` does not follow symlinks to directories, but literal names and other wildcards do.
"""

from __future__ import annotations

import errno
import fnmatch
import os
import re
from collections import deque
from collections.abc import Callable, Iterator
from functools import lru_cache
from pathlib import PurePath

from faultline_common.files.redaction import is_link, without_secret
from faultline_common.files.user_paths import is_literal, unescape

#: Errors that mean a path is not a directory or no longer exists.
NO_DIRECTORY = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)

#: A path, and whether its directory's listing shows that it is a regular file.
Match = tuple[str, bool]


class _Part:
    """The text between two slashes of a glob. ``is_recursive`` means that `**` precedes it."""

    def __init__(self, text: str, *, is_recursive: bool) -> None:
        self.text = text
        self.is_recursive = is_recursive
        self.needs_listing = is_recursive or not is_literal(text)

        regex = fnmatch.translate(re.sub(r"\[\^(?=.*\])", "[!", text))  # fnmatch has no [^a]
        if not text.startswith("."):
            regex = rf"(?!\.){regex}"  # wildcards skip hidden files
        self.matches = re.compile(regex).match

    def recurses_into(self, name: str) -> bool:
        return self.is_recursive and not name.startswith(".")


def _parts(pattern: str) -> list[_Part]:
    texts = pattern.split("/")
    if texts[-1] == "**":
        texts.append("*")
    return [
        _Part(text, is_recursive=previous == "**")
        for previous, text in zip(["", *texts], texts, strict=False)
        if text != "**"
    ]


class Glob:
    """A pattern that tests paths by their text alone."""

    def __init__(self, pattern: str) -> None:
        self._parts = _parts(pattern)
        self._last = len(self._parts) - 1
        self._indexes_in = lru_cache(maxsize=1)(self._find_indexes)  # paths are usually sorted

    def matches(self, path: str) -> bool:
        directory, _, name = path.rpartition("/")
        return bool(self._parts[-1].matches(name)) and self._last in self._indexes_in(directory)

    def may_match_below(self, directory: str) -> bool:
        return bool(self._indexes_in(directory))

    def _find_indexes(self, directory: str) -> set[int]:
        """Return the indexes of the parts that a directory's entries can be matched against."""
        indexes = {0}
        for name in directory.split("/"):
            matched = {index for index in indexes if self._parts[index].matches(name)}
            indexes = {index for index in indexes if self._parts[index].recurses_into(name)}
            indexes |= {index + 1 for index in matched if index < self._last}
        return indexes


def matcher(*patterns: str) -> Callable[[str], bool]:
    """Return a function that tests whether a path matches any pattern, literally or as a glob.

    A URL with a query string is never treated as a glob, and may be given in its redacted form.
    """
    names = {without_secret(pattern) for pattern in patterns}
    names |= {without_secret(unescape(pattern)) for pattern in patterns}
    globs = [Glob(pattern) for pattern in patterns if is_glob(pattern)]

    def is_match(path: str) -> bool:
        for glob in globs:
            if glob.matches(path):
                return True
        return without_secret(path) in names

    return is_match


def is_glob(pattern: str) -> bool:
    return not (is_literal(pattern) or has_query(pattern))


def has_query(pattern: str) -> bool:
    return is_link(pattern) and "?" in pattern


class Walk:
    """Iterates once over the paths that match an absolute glob, in any order.

    Glob libraries silently skip a directory that they cannot read, and list a linked directory
    under each of its names. Here, an unreadable directory is added to ``denied``, other errors
    raise OSError, and each directory is searched only once for each part of the pattern.
    """

    def __init__(self, pattern: str, progress: Callable[[], None] = lambda: None) -> None:
        self.denied: list[str] = []
        self._progress = progress  # called once per directory
        self._parts = _parts(pattern)[1:]
        self._pending = deque([("", 0)])  # a directory ("" is the root) and the index of a part
        self._visited: set[tuple[int, int, int]] = set()  # device, inode and the index of a part

    def __iter__(self) -> Iterator[Match]:
        while self._pending:
            directory, index = self._pending.popleft()
            try:
                yield from self._visit(directory, index)
            except PermissionError:
                self.denied.append(_topmost_denied(directory or "/"))
            except OSError as error:
                if error.errno not in NO_DIRECTORY:
                    raise

    def _visit(self, directory: str, index: int) -> Iterator[Match]:
        """Yield the matching files in a directory, and queue its matching subdirectories."""
        status = os.stat(f"{directory}/.")  # the dot requires permission to enter the directory
        visit = (status.st_dev, status.st_ino, index)
        if visit in self._visited:
            return
        self._visited.add(visit)
        self._progress()

        part = self._parts[index]
        is_last = index == len(self._parts) - 1
        if not part.needs_listing:
            path = f"{directory}/{unescape(part.text)}"
            if is_last:
                os.lstat(path)  # raises if there is no such file
                yield path, False
            else:
                self._pending.append((path, index + 1))
            return

        if part.text == ".." and not is_last:  # it follows `**`, and no listing includes it
            self._pending.append((f"{directory}/..", index + 1))

        links = []
        with os.scandir(f"{directory}/") as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    if part.recurses_into(entry.name):
                        self._pending.append((entry.path, index))
                    if not is_last and part.matches(entry.name):
                        self._pending.append((entry.path, index + 1))
                elif is_last and part.matches(entry.name):
                    yield entry.path, entry.is_file(follow_symlinks=False)
                elif entry.is_symlink() and part.matches(entry.name):
                    links.append((entry.path, index + 1))
        self._pending += links  # last, so that a directory is found under its real name first


def _topmost_denied(directory: str) -> str:
    """Return the first parent of a directory that cannot be entered, or else the directory."""
    for parent in reversed(PurePath(directory).parents):
        if not os.access(parent, os.X_OK):
            return str(parent)
    return directory
