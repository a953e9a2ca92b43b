"""Find the files that match a glob, or match paths against it without accessing the file system.

Both follow the same rules, but matching also works for files that have been deleted. As in the
shell, ``**`` does not follow symlinks to directories, but literal names and other wildcards do.
"""

from __future__ import annotations

import errno
import os
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator

from faultline_common.files.redaction import is_link, without_secret
from faultline_common.files.user_paths import MAGIC, is_literal, unescape

#: Matches any number of non-hidden directories.
FOLDERS = r"(?:[^./][^/]*/)*"
#: Matches the name of any non-hidden file.
VISIBLE_NAME = r"[^./][^/]*"
#: These hold the output of uncommitted tasks, which may be partial or repeated, and commit logs.
WORKING_DIRECTORIES = ("/_temporary/", "/_spark_metadata/")
#: Errors that mean a path is not a directory or no longer exists.
NO_FOLDER = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)

#: A directory to visit, and the indexes of the pattern's parts to match its entries against.
Visit = tuple[str, set[int]]
#: A path, and whether its directory's listing shows that it is a regular file.
Match = tuple[str, bool]


def matcher(*patterns: str) -> Callable[[str], bool]:
    """Return a function that tests whether a path matches any of the patterns.

    A pattern can match literally or as a glob. ``**`` is recursive, and wildcards do not match a
    leading dot. A URL with a query string is never treated as a glob, and may be given in its
    redacted form. Literal patterns are kept in a set, so matching stays fast even with a long list
    of file names.
    """
    names = {without_secret(pattern) for pattern in patterns}
    names |= {without_secret(unescape(pattern)) for pattern in patterns}
    regexes = [_path_regex(pattern) for pattern in patterns if is_glob(pattern)]

    def is_match(path: str) -> bool:
        return without_secret(path) in names or any(regex.fullmatch(path) for regex in regexes)

    return is_match


def working_directory(path: str, pattern: str) -> str:
    """Return the working directory of Spark or Hadoop that a wildcard led into, or ""."""
    for name in WORKING_DIRECTORIES:
        if name in path and name not in pattern:
            parent, _, _ = path.partition(name)
            return parent + name.removesuffix("/")
    return ""


def is_glob(pattern: str) -> bool:
    return not (is_literal(pattern) or has_query(pattern))


def has_query(pattern: str) -> bool:
    return is_link(pattern) and "?" in pattern


def _path_regex(pattern: str) -> re.Pattern[str]:
    """Translate a whole glob into a regular expression."""
    *folders, name = pattern.split("/")
    regex = ""
    for folder in folders:
        regex += FOLDERS if folder == "**" else f"{_name_regex(folder)}/"

    if name == "**":
        regex += FOLDERS + VISIBLE_NAME
    else:
        regex += _name_regex(name)
    return re.compile(regex, re.DOTALL)


def _name_regex(part: str) -> str:
    """Translate one part of a glob, which has no slashes, into a regular expression."""
    regex = ""
    if MAGIC.match(part):
        regex = r"(?!\.)"  # a leading wildcard does not match hidden files

    position = 0
    for wildcard in MAGIC.finditer(part):
        literal_text = part[position : wildcard.start()]
        regex += re.escape(literal_text) + _wildcard_regex(wildcard[0])
        position = wildcard.end()
    return regex + re.escape(part[position:])


def _wildcard_regex(wildcard: str) -> str:
    """Translate `*`, `?` or a character class such as `[a-z]` into a regular expression."""
    if wildcard == "*":
        return "[^/]*"
    if wildcard == "?":
        return "[^/]"

    # Backslashes and brackets are ordinary characters in a glob's class, but not in a regex's.
    characters = wildcard[1:-1].replace("\\", r"\\").replace("[", r"\[")
    if characters.startswith("!"):  # a negated class
        return f"[^/{characters[1:]}]"
    return f"[{characters}]"


class Walk(Iterable[Match]):
    """Iterates over the paths that match an absolute glob, in any order. It can be used only once.

    Symlinks to directories are included. If permission to read a directory is denied, the
    directory is added to ``denied``. Other errors raise OSError.

    The pattern is divided into parts at its slashes. Each directory, identified by device and
    inode, is visited at most once per part, so symlinks and mounts cannot cause duplicates or
    infinite loops.
    """

    def __init__(self, pattern: str, progress: Callable[[], None] = lambda: None) -> None:
        self.denied: list[str] = []
        """Directories for which permission was denied."""
        self._progress = progress  # called once per directory

        self._parts = pattern.split("/")[1:]
        self._last_index = len(self._parts) - 1
        self._wildcards = {
            index: re.compile(_name_regex(part), re.DOTALL)
            for index, part in enumerate(self._parts)
            if not is_literal(part)
        }

        self._to_visit: deque[Visit] = deque([("", {0})])  # "" is the root directory
        self._tried: set[tuple[int, int, int]] = set()  # device, inode and the index of a part

    def __iter__(self) -> Iterator[Match]:
        """Visit the directories breadth first, and yield the matches in each."""
        while self._to_visit:
            folder, indexes = self._to_visit.popleft()
            try:
                yield from self._visit(folder, indexes)
            except PermissionError:
                self.denied.append(_topmost_denied(folder))
            except OSError as error:
                if error.errno not in NO_FOLDER:
                    raise

    def _visit(self, folder: str, indexes: set[int]) -> Iterator[Match]:
        """Yield the matching files in a directory, and queue its matching subdirectories.

        ``indexes`` selects the slash-separated parts of the pattern to try in this directory.
        """
        indexes = self._enter(folder or "/", indexes)
        wildcard_indexes = {index for index in indexes if index in self._wildcards}

        # A literal name can be looked up without listing the directory.
        for index in indexes - wildcard_indexes:
            path = f"{folder}/{unescape(self._parts[index])}"
            if index < self._last_index:
                self._to_visit.append((path, {index + 1}))
            elif _exists(path):
                yield path, False  # without a listing, we do not know that it is a regular file

        if wildcard_indexes:
            yield from self._list(folder, wildcard_indexes)

    def _enter(self, folder: str, indexes: set[int]) -> set[int]:
        """Mark a directory as visited, and return the indexes of the parts to try there.

        Parts that were tried on an earlier visit are left out.
        """
        status = os.stat(folder)
        self._progress()

        untried = set()
        for index in self._with_parts_after_stars(indexes):
            attempt = (status.st_dev, status.st_ino, index)
            if attempt not in self._tried:
                self._tried.add(attempt)
                untried.add(index)
        return untried

    def _with_parts_after_stars(self, indexes: set[int]) -> set[int]:
        """Add the index of the part after each `**`, because `**` can match zero directories."""
        extended = set(indexes)
        for index in range(min(indexes), self._last_index):
            if index in extended and self._parts[index] == "**":
                extended.add(index + 1)
        return extended

    def _list(self, folder: str, indexes: set[int]) -> Iterator[Match]:
        """Yield the files in a directory that match, and queue the subdirectories that do."""
        # Only the last part of the pattern can match files.
        file_regex = self._wildcards[self._last_index] if self._last_index in indexes else None
        links = []
        for entry in _scan(folder or "/"):
            if entry.is_dir(follow_symlinks=False):
                self._queue(folder, entry, indexes)
                continue

            if file_regex and file_regex.fullmatch(entry.name):
                yield f"{folder}/{entry.name}", entry.is_file(follow_symlinks=False)
            if entry.is_symlink():
                links.append(entry)

        # Visit symlinks last, so that a directory is found under its real name first.
        for link in links:
            self._queue(folder, link, indexes)

    def _queue(self, folder: str, entry: os.DirEntry[str], indexes: set[int]) -> None:
        """Queue a subdirectory or symlink for a visit if its name matches a part of the pattern.

        ``indexes`` selects the parts to try. A matching `**` is tried again inside the
        subdirectory. After any other match, the next part is tried there.
        """
        next_indexes = set()
        for index in sorted(indexes):
            if not self._wildcards[index].fullmatch(entry.name):
                continue
            if self._parts[index] == "**":
                if not entry.is_symlink():  # `**` does not follow symlinks
                    next_indexes.add(index)
            elif index < self._last_index:
                next_indexes.add(index + 1)

        if next_indexes:
            self._to_visit.append((f"{folder}/{entry.name}", next_indexes))


def _scan(folder: str) -> Iterator[os.DirEntry[str]]:
    """Like os.scandir, but also raise PermissionError if the entries could not be opened."""
    with os.scandir(folder) as entries:
        if not os.access(folder, os.X_OK):
            raise PermissionError
        yield from entries


def _exists(path: str) -> bool:
    """Like os.path.lexists, but raise OSError if the path cannot be checked."""
    try:
        os.lstat(path)
    except OSError as error:
        if error.errno in NO_FOLDER:
            return False
        raise
    return True


def _topmost_denied(folder: str) -> str:
    """Return the first directory along the path to ``folder`` that cannot be accessed.

    Returns ``folder`` itself if all of its parents are accessible.
    """
    parts = folder.split("/")
    for depth in range(2, len(parts)):
        parent = "/".join(parts[:depth])
        if not os.access(parent, os.X_OK):
            return parent
    return folder or "/"
