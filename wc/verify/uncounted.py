"""Find the files that match a job's patterns, but were not counted.

The patterns are expanded with fnmatch, rather than with the code that planned the job. A file was
missed if it has provably been in place since before planning began. The proof is its ctime, which
moving or copying a file always updates, unlike its mtime.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from functools import cache, partial
from pathlib import PurePath
from typing import NamedTuple

from wc.inputs import listing, storage
from wc.protocol.replies import Uncounted

#: Wildcards do not lead into these directories.
WORKING_DIRECTORIES = ("_temporary", "_spark_metadata")
#: How far a timestamp can lag behind the clock, in seconds, with and without a fractional part.
TICK, COARSE_TICK = 0.02, 2.0
#: How many remote files to look up at once.
CONNECTIONS = 32


class _Entry(NamedTuple):
    path: str
    is_directory: bool


def find(patterns: str, counted: Iterable[str], listed: float) -> dict[str, Uncounted]:
    """Return each file that matches a line of ``patterns`` but is not in ``counted``, and why.

    ``listed`` is the Unix time at which planning began. Raises OSError if a listing fails.
    """
    known = set(map(_normalized, counted))
    others: set[str] = set()
    for pattern in map(_normalized, patterns.split("\n")):
        # A file's name takes precedence, even if it looks like a glob.
        if pattern not in known:
            others.update(path for path in _expand(pattern) if path not in known)
    if not others:
        return {}
    # A directory with several names is only counted under one of them.
    real, aliases = cache(os.path.realpath), dict[str, list[str]]()
    directories = {os.path.dirname(path) for path in known if "://" not in path}
    for directory in directories:
        aliases.setdefault(real(directory), []).append(directory)
    planned = {str(parent) for one in directories for parent in PurePath(one, "file").parents}
    urls = [path for path in others if "://" in path]
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        found = dict(zip(urls, pool.map(partial(_remote_age, listed=listed), urls), strict=True))
    for path in others - found.keys():
        directory, name = os.path.split(path)
        if not any(f"{alias}/{name}" in known for alias in aliases.get(real(directory), ())):
            found[path] = "missed" if _was_there(path, listed, planned) else "later"
    return found


def _normalized(path: str) -> str:
    path = path.removeprefix("file://")
    return re.sub("^([^/]+//[^/]+)//", r"\1/", path) if "://" in path else path


def _expand(pattern: str) -> Iterator[str]:
    """Yield the matching files, and any directory that may hold some but cannot be read."""
    root, *parts = pattern.split("/")
    if "://" in pattern:
        if not any(map(_has_wildcard, parts)) or re.match(r"https?:.*\?", pattern):
            return
        root, parts = f"{root}//{parts[1]}", parts[2:]
    parts += ["*"] * (parts[-1:] == ["**"])
    skipped = tuple(f"/{name}" for name in WORKING_DIRECTORIES if name not in parts)
    pending = [(root, parts)] if parts else []
    while pending:
        directory, (part, *rest) = pending.pop()
        if part == "**":
            pending.append((directory, rest))
        try:
            entries = _matches(directory, part, is_last=not rest)
        except PermissionError:
            yield directory
            continue
        for entry in entries:
            if not rest and not entry.is_directory:
                yield entry.path
            elif rest and entry.is_directory and not entry.path.endswith(skipped):
                pending.append((entry.path, [part, *rest] if part == "**" else rest))


def _has_wildcard(part: str) -> bool:
    return bool(re.search(r"[*?]|\[.*\]", re.sub(r"\[[*?[{]\]", "", part)))


def _matches(directory: str, part: str, *, is_last: bool) -> list[_Entry]:
    """Return the entries of a directory that match one component of a pattern."""
    is_remote, glob = "://" in directory, part.replace("[^", "[!")
    if not (_has_wildcard(part) or (is_remote and is_last)):  # It may not be possible to list it.
        path = f"{directory}/" + re.sub(r"\[(.)\]", r"\1", part)
        return [_Entry(path, not (is_last and os.path.isfile(path)))]

    def is_match(name: str) -> bool:
        return fnmatchcase(name, glob) and (part.startswith(".") or not name.startswith("."))

    if is_remote:
        return [
            _Entry(f"{directory}/{name}", info["type"] == "directory")
            for name, info in listing.list_directory(directory)
            if name and is_match(name)
        ]
    if not os.path.isdir(f"{directory}/"):
        return []
    with os.scandir(f"{directory}/") as entries:
        return [
            _Entry(one.path, os.path.isdir(one) if one.is_symlink() else one.is_dir())
            for one in entries
            if (one.is_dir(follow_symlinks=False) or part != "**") and is_match(one.name)
        ]


def _was_there(path: str, listed: float, planned: Collection[str]) -> bool:
    """Return True if a file has had this path since before ``listed``.

    ``planned`` has the directories that lead to a counted file, and so were there too.
    """

    def is_new(name: str | PurePath) -> bool:
        return any(_is_after(stat(name).st_ctime, listed) for stat in (os.lstat, os.stat))

    try:
        # Moving a directory into place changes it and its new parent, but not the files in it.
        return not is_new(path) and not any(
            is_new(one) and (os.path.islink(one) or is_new(one.parent))
            for one in PurePath(path).parents
            if str(one) not in planned or os.path.islink(one)
        )
    except OSError:  # It has just been removed, or is a broken link.
        return False


def _remote_age(url: str, listed: float) -> Uncounted:
    """A store has its own clock and dates a large upload by its start, so it can prove no miss."""
    system, name = storage.source(url)
    with storage.translate_errors(url):
        info = system.info(name)
    time = info.get("last_modified")
    seconds = time.timestamp() if time else info.get("modificationTime", 0) / 1000  # HDFS
    return "later" if _is_after(seconds, listed) else "unclear"


def _is_after(timestamp: float, listed: float) -> bool:
    return timestamp + (TICK if timestamp % 1 else COARSE_TICK) >= listed
