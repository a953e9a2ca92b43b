"""Finding the files that a glob matches.

Each folder, identified by device and inode, is listed once for each part of the pattern. So no file
is found twice through links or mounts, and the walk ends. ``**`` does not follow links to folders;
names and other wildcards do, as in the shell.
"""

from __future__ import annotations

import errno
import os
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator

from wc.core.files.user_paths import is_literal, unescape
from wc.inputs.globs import name_regex

#: Errors of a path that is no folder, or no longer exists.
NO_FOLDER = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)

#: A folder to enter, and the indices of the pattern's parts to compare its entries with.
Visit = tuple[str, set[int]]


class Walk(Iterable[tuple[str, bool]]):
    """The paths that an absolute ``pattern`` matches, unordered, each with a flag: True if its
    folder lists it as a regular file. They include links to folders.

    Iterate once. Raises OSError if a folder cannot be read; ``closed`` collects those for which
    permission is denied.
    """

    def __init__(self, pattern: str, progress: Callable[[], None] = lambda: None) -> None:
        self.closed: list[str] = []
        """Folders that may not be entered or listed."""
        self._progress = progress  # called at each folder
        self._parts = pattern.split("/")[1:]
        self._names = [
            None if is_literal(part) else re.compile(name_regex(part), re.DOTALL)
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
                self.closed.append(_closed(folder))
            except OSError as error:
                if error.errno not in NO_FOLDER:
                    raise

    def _enter(self, folder: str, parts: set[int]) -> set[int]:
        """Return the parts that this folder's entries were not compared with before. ``**`` may
        match no folder, so the part after it is included."""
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
                    # Visit links last, so that a folder is listed under its own name first.
                    (links if is_link else to_visit).append((f"{folder}/{name}", following))
        to_visit.extend(links)


def _exists(path: str) -> bool:
    """Return True if a path exists. Raises OSError if unknown; os.path.lexists returns False."""
    try:
        os.lstat(path)
    except OSError as error:
        if error.errno in NO_FOLDER:
            return False
        raise
    return True


def _closed(folder: str) -> str:
    """Return the topmost parent that may not be entered, or else the folder itself."""
    parts = folder.split("/")
    above = ("/".join(parts[:depth]) for depth in range(2, len(parts)))
    return next((path for path in above if not os.access(path, os.X_OK)), folder or "/")
