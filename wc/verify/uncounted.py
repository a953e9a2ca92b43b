"""Find the files that match a job's patterns, but were not counted.

The patterns are expanded with fnmatch, rather than with the code that planned the job. A file was
missed if it has provably been in place since before planning began. The proof is its ctime, which
moving or copying a file always updates, unlike its mtime.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from functools import cache, partial
from pathlib import PurePath
from typing import NamedTuple

from wc.inputs import listing, storage
from wc.protocol.verification import Uncounted

#: Wildcards do not lead into these directories.
WORKING_DIRECTORIES = ("_temporary", "_spark_metadata")
#: How far a file's timestamp can lag behind the clock, in seconds.
TICK = 0.02
#: The same, on a file system whose timestamps have no fractional part.
COARSE_TICK = 2.0
#: How many remote files to look up at once.
CONNECTIONS = 32


class _Entry(NamedTuple):
    path: str
    is_directory: bool


def find(patterns: str, counted: Iterable[str], listed: float) -> dict[str, Uncounted]:
    """Return each file that matches a line of ``patterns`` but is not in ``counted``, and why.

    ``listed`` is the Unix time at which planning began. Raises OSError if a listing fails.
    """
    counted_paths = {_normalized(path) for path in counted}
    uncounted: set[str] = set()
    for pattern in map(_normalized, patterns.split("\n")):
        # A file's name takes precedence, even if it looks like a glob.
        if pattern not in counted_paths:
            uncounted.update(path for path in _expand(pattern) if path not in counted_paths)
    if not uncounted:
        return {}

    urls = [path for path in uncounted if storage.is_url(path)]
    local_paths = uncounted.difference(urls)
    return _judge_remote(urls, listed) | _judge_local(local_paths, counted_paths, listed)


def _judge_remote(urls: Collection[str], listed: float) -> dict[str, Uncounted]:
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        reasons = pool.map(partial(_remote_age, listed=listed), urls)
        return dict(zip(urls, reasons, strict=True))


def _judge_local(paths: set[str], counted: set[str], listed: float) -> dict[str, Uncounted]:
    """Say whether each uncounted path was "missed", or appeared "later" than the time ``listed``.

    Symlinks can give a directory several names, but a job counts its files under only one. A path
    is left out of the result if the same file is in ``counted`` under another directory name.
    """
    counted_directories = {os.path.dirname(path) for path in counted if not storage.is_url(path)}
    existing_directories = _with_ancestors(counted_directories)

    real_path = cache(os.path.realpath)
    aliases: defaultdict[str, list[str]] = defaultdict(list)  # the counted names, by real path
    for directory in counted_directories:
        aliases[real_path(directory)].append(directory)

    reasons: dict[str, Uncounted] = {}
    for path in paths:
        directory, name = os.path.split(path)
        directory_names = aliases[real_path(directory)]
        was_counted = any(f"{alias}/{name}" in counted for alias in directory_names)
        if was_counted:
            continue
        reasons[path] = "missed" if _was_there(path, listed, existing_directories) else "later"
    return reasons


def _with_ancestors(directories: Iterable[str]) -> set[str]:
    ancestors = set()
    for directory in map(PurePath, directories):
        ancestors.add(str(directory))
        ancestors.update(str(parent) for parent in directory.parents)
    return ancestors


def _normalized(path: str) -> str:
    """Remove the scheme from a file:// URL, and a doubled slash after the bucket in other URLs."""
    path = path.removeprefix("file://")
    if not storage.is_url(path):
        return path
    return re.sub("^([^/]+//[^/]+)//", r"\1/", path)


def _expand(pattern: str) -> Iterator[str]:
    """Yield the matching files, and any directory that may hold some but cannot be read."""
    root, parts = _root_and_parts(pattern)
    if not parts:
        return
    if parts[-1] == "**":
        parts.append("*")

    skipped = tuple(f"/{name}" for name in WORKING_DIRECTORIES if name not in parts)
    yield from _walk(root, parts, skipped)


def _root_and_parts(pattern: str) -> tuple[str, list[str]]:
    """Split a pattern into the place to start from, and the components to match below it.

    For example, "s3://b/logs/*" gives ("s3://b", ["logs", "*"]), and "/logs/*" gives
    ("", ["logs", "*"]). There are no components for the URL of a single file, which needs no
    listing.
    """
    root, *parts = pattern.split("/")
    if not storage.is_url(pattern):
        return root, parts

    has_query = re.match(r"https?:.*\?", pattern)
    if has_query or not any(_has_wildcard(part) for part in parts):
        return pattern, []

    scheme, _, bucket, *key_parts = pattern.split("/")
    return f"{scheme}//{bucket}", key_parts


def _walk(root: str, parts: list[str], skipped: tuple[str, ...]) -> Iterator[str]:
    """Yield the files below ``root`` that match ``parts``, and any unreadable directories.

    Directories whose paths end with one of the ``skipped`` suffixes are not entered.
    """
    pending = [(root, parts)]
    while pending:
        directory, remaining_parts = pending.pop()
        part, *later_parts = remaining_parts
        if part == "**":  # `**` can match zero directories, so also try the pattern without it
            pending.append((directory, later_parts))

        try:
            entries = _matches(directory, part, is_last=not later_parts)
        except PermissionError:
            yield directory
            continue

        if not later_parts:
            yield from (entry.path for entry in entries if not entry.is_directory)
            continue

        # `**` can match further levels, so it stays in the pattern for the subdirectories.
        parts_below = remaining_parts if part == "**" else later_parts
        for entry in entries:
            if entry.is_directory and not entry.path.endswith(skipped):
                pending.append((entry.path, parts_below))


def _has_wildcard(part: str) -> bool:
    without_escapes = re.sub(r"\[[*?[{]\]", "", part)  # for example, [*] is a literal *
    return bool(re.search(r"[*?]|\[.*\]", without_escapes))


def _matches(directory: str, part: str, *, is_last: bool) -> list[_Entry]:
    """Return the entries of a directory that match one component of a pattern."""
    is_remote = storage.is_url(directory)
    # We may lack permission to list the directory, so list it only if we must. That is the case for
    # a wildcard, and to find out whether a remote file exists.
    is_remote_file = is_remote and is_last
    if _has_wildcard(part) or is_remote_file:
        return _remote_matches(directory, part) if is_remote else _local_matches(directory, part)

    name = re.sub(r"\[(.)\]", r"\1", part)  # remove the escapes, so "[*]" becomes "*"
    path = f"{directory}/{name}"
    if is_last and os.path.isfile(path):
        return [_Entry(path, is_directory=False)]
    # Take anything else for a directory. If it is not one, we will find nothing in it.
    return [_Entry(path, is_directory=True)]


def _remote_matches(directory: str, part: str) -> list[_Entry]:
    is_match = _name_matcher(part)
    return [
        _Entry(f"{directory}/{name}", is_directory=info["type"] == "directory")
        for name, info in listing.list_directory(directory)
        if name and is_match(name)
    ]


def _local_matches(directory: str, part: str) -> list[_Entry]:
    """List the entries that match. `**` only matches real directories, and not symlinks to them."""
    if not os.path.isdir(f"{directory}/"):
        return []

    is_match = _name_matcher(part)
    matches = []
    with os.scandir(f"{directory}/") as entries:
        for entry in entries:
            if part == "**" and not entry.is_dir(follow_symlinks=False):
                continue
            if is_match(entry.name):
                # Unlike `is_dir`, `isdir` does not raise if the link's target is inaccessible.
                is_directory = os.path.isdir(entry) if entry.is_symlink() else entry.is_dir()
                matches.append(_Entry(entry.path, is_directory))
    return matches


def _name_matcher(part: str) -> Callable[[str], bool]:
    """Return a test for the names that match one component of a pattern."""
    glob = part.replace("[^", "[!")  # fnmatch only knows this way to negate a class
    includes_hidden = part.startswith(".")

    def is_match(name: str) -> bool:
        if name.startswith(".") and not includes_hidden:
            return False
        return fnmatchcase(name, glob)

    return is_match


def _was_there(path: str, listed: float, planned: Collection[str]) -> bool:
    """Return True if a file has had this path since before the time ``listed``.

    ``planned`` has the directories that lead to a counted file, and so were there too.
    """
    try:
        if _changed_after(path, listed):
            return False
        return not any(_may_be_new(parent, listed, planned) for parent in PurePath(path).parents)
    except OSError:  # It has just been removed, or is a broken link.
        return False


def _may_be_new(directory: PurePath, listed: float, planned: Collection[str]) -> bool:
    """Return True if a directory may have been moved or linked into place since ``listed``."""
    if os.path.islink(directory):
        return _changed_after(directory, listed)
    if str(directory) in planned:
        return False

    # Moving a directory into place changes it and its new parent, but not the files in it.
    return _changed_after(directory, listed) and _changed_after(directory.parent, listed)


def _changed_after(path: str | PurePath, listed: float) -> bool:
    """Return True if the ctime of a file, or of a link or its target, may be after ``listed``."""
    return _is_after(os.lstat(path).st_ctime, listed) or _is_after(os.stat(path).st_ctime, listed)


def _remote_age(url: str, listed: float) -> Uncounted:
    """Return "later" if a remote file was written after the time ``listed``, or else "unclear".

    An earlier timestamp does not prove that the job missed the file. The store's clock may differ
    from ours, and the timestamp of a large upload is the time at which the upload began.
    """
    system, name = storage.source(url)
    with storage.translate_errors(url):
        info = system.info(name)

    if last_modified := info.get("last_modified"):
        timestamp = last_modified.timestamp()
    else:
        timestamp = info.get("modificationTime", 0) / 1000  # HDFS uses milliseconds
    return "later" if _is_after(timestamp, listed) else "unclear"


def _is_after(timestamp: float, listed: float) -> bool:
    """Return True if a timestamp may be after ``listed``, allowing for how far it can lag."""
    lag = COARSE_TICK if timestamp % 1 == 0 else TICK
    return timestamp + lag >= listed
