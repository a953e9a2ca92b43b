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
#: These hold the output of uncommitted tasks, which may be partial or repeated, and commit logs.
WORKING_DIRECTORIES = ("/_temporary/", "/_spark_metadata/")
#: Errors that mean a path is not a directory or no longer exists.
NO_FOLDER = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)

#: A directory to visit, and the indices of the pattern components to match its entries against.
Visit = tuple[str, set[int]]


def matcher(*patterns: str) -> Callable[[str], bool]:
    """Return a function that tests whether a path matches any of the patterns.

    A pattern can match literally or as a glob. ``**`` is recursive, and wildcards do not match a
    leading dot. A URL with a query string is never treated as a glob, and may be given in its
    redacted form. Literal patterns are kept in a set, so matching stays fast even with a long list
    of file names.
    """
    names = {without_secret(name) for pattern in patterns for name in (pattern, unescape(pattern))}
    regexes = [_path_regex(pattern) for pattern in patterns if is_glob(pattern)]
    return lambda path: without_secret(path) in names or any(r.fullmatch(path) for r in regexes)


def working_directory(path: str, pattern: str) -> str:
    """Return the working directory of Spark or Hadoop that a wildcard led into, or ""."""
    for name in WORKING_DIRECTORIES:
        if name in path and name not in pattern:
            return path.partition(name)[0] + name[:-1]
    return ""


def is_glob(pattern: str) -> bool:
    return not (is_literal(pattern) or has_query(pattern))


def has_query(pattern: str) -> bool:
    return is_link(pattern) and "?" in pattern


def _path_regex(pattern: str) -> re.Pattern[str]:
    *folders, last = pattern.split("/")
    regex = "".join(FOLDERS if part == "**" else _name_regex(part) + "/" for part in folders)
    regex += FOLDERS + r"[^./][^/]*" if last == "**" else _name_regex(last)
    return re.compile(regex, re.DOTALL)


def _name_regex(part: str) -> str:
    """Translate one component of a glob into a regular expression."""
    regex = [r"(?!\.)"] if MAGIC.match(part) else []
    end = 0
    for magic in MAGIC.finditer(part):
        regex += [re.escape(part[end : magic.start()]), _wildcard_regex(magic[0])]
        end = magic.end()
    return "".join([*regex, re.escape(part[end:])])


def _wildcard_regex(wildcard: str) -> str:
    if wildcard in "*?":
        return "[^/]*" if wildcard == "*" else "[^/]"
    inside = wildcard[1:-1].replace("\\", "\\\\").replace("[", "\\[")
    return f"[^/{inside[1:]}]" if inside.startswith("!") else f"[{inside}]"


class Walk(Iterable[tuple[str, bool]]):
    """Iterates over the paths that match an absolute glob, in any order. It can be used only once.

    Each item is (path, is_regular), where the flag is True if the directory listing shows a regular
    file. Symlinks to directories are included. If permission to read a directory is denied, the
    directory is added to ``denied``. Other errors raise OSError.

    Each directory, identified by device and inode, is visited at most once per pattern component,
    so symlinks and mounts cannot cause duplicates or infinite loops.
    """

    def __init__(self, pattern: str, progress: Callable[[], None] = lambda: None) -> None:
        self.denied: list[str] = []
        """Directories for which permission was denied."""
        self._progress = progress  # called once per directory
        self._parts = pattern.split("/")[1:]
        self._names = [
            None if is_literal(part) else re.compile(_name_regex(part), re.DOTALL)
            for part in self._parts
        ]
        self._entered: set[tuple[int, int, int]] = set()

    def __iter__(self) -> Iterator[tuple[str, bool]]:
        to_visit: deque[Visit] = deque([("", {0})])
        while to_visit:
            folder, parts = to_visit.popleft()
            try:
                parts = self._enter(folder or "/", parts)
                listed = {part for part in parts if self._names[part]}
                for part in parts - listed:
                    path = f"{folder}/{unescape(self._parts[part])}"
                    if part < len(self._parts) - 1:
                        to_visit.append((path, {part + 1}))
                    elif _exists(path):
                        yield path, False
                if listed:
                    yield from self._list(folder, listed, to_visit)
            except PermissionError:
                self.denied.append(_topmost_denied(folder))
            except OSError as error:
                if error.errno not in NO_FOLDER:
                    raise

    def _enter(self, folder: str, parts: set[int]) -> set[int]:
        """Mark a directory as visited, and return the pattern components to try there.

        Components that were tried on an earlier visit are left out. Because ``**`` can match zero
        directories, the component that follows it is also returned.
        """
        status = os.stat(folder)
        self._progress()
        for part in sorted(parts):
            following = part
            while self._parts[following] == "**" and following < len(self._parts) - 1:
                following += 1
                parts.add(following)
        new = {p for p in parts if (status.st_dev, status.st_ino, p) not in self._entered}
        self._entered.update((status.st_dev, status.st_ino, part) for part in new)
        return new

    def _list(
        self, folder: str, parts: set[int], to_visit: deque[Visit]
    ) -> Iterator[tuple[str, bool]]:
        last = len(self._parts) - 1
        links: list[Visit] = []
        compared = [(part, self._parts[part] == "**", self._names[part]) for part in sorted(parts)]
        with os.scandir(folder or "/") as entries:
            if not os.access(folder or "/", os.X_OK):
                raise PermissionError
            for entry in entries:
                name = entry.name
                is_folder, is_link = entry.is_dir(follow_symlinks=False), entry.is_symlink()
                matched, following = False, set()
                for part, crosses, regex in compared:
                    if name[0] == "." if crosses else not (regex and regex.fullmatch(name)):
                        continue
                    if part == last:
                        matched = True
                    if crosses and is_folder:
                        following.add(part)
                    elif not crosses and part < last and (is_folder or is_link):
                        following.add(part + 1)
                if matched and not is_folder:
                    yield f"{folder}/{name}", entry.is_file(follow_symlinks=False)
                if following:
                    # Visit symlinks last, so that a directory is found under its real name first.
                    (links if is_link else to_visit).append((f"{folder}/{name}", following))
        to_visit.extend(links)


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
    above = ("/".join(parts[:depth]) for depth in range(2, len(parts)))
    return next((path for path in above if not os.access(path, os.X_OK)), folder or "/")
