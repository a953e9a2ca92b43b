"""Find the files that match a job's patterns, but were not counted.

The patterns are expanded here, independently of the code that planned the job. A file was
missed if it has provably been in place since before planning began. The proof is its ctime, which
moving or copying a file always updates, unlike its mtime.
"""

from __future__ import annotations

import fnmatch
import os
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from pathlib import PurePath

from faultline_common.files.redaction import is_link
from faultline_common.files.user_paths import is_literal, unescape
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
    if parts[-1:] == ["**"]:
        parts.append("*")
    skipped = [name for name in WORKING_DIRECTORIES if name not in parts]

    pending = [(root, parts)] if parts else []
    while pending:
        directory, remaining_parts = pending.pop()
        part, *later_parts = remaining_parts
        if part == "**":  # `**` can match zero directories, so also try the pattern without it
            pending.append((directory, later_parts))

        try:
            names = _matching_names(directory, part, directories=bool(later_parts))
        except PermissionError:
            yield directory
            continue

        if later_parts:
            # `**` can match further levels, so it stays in the pattern for the subdirectories.
            below = remaining_parts if part == "**" else later_parts
            pending += [(f"{directory}/{name}", below) for name in names if name not in skipped]
        else:
            yield from (f"{directory}/{name}" for name in names)


def _root_and_parts(pattern: str) -> tuple[str, list[str]]:
    """Split a pattern such as "s3://b/logs/*" into "s3://b" and ["logs", "*"].

    The URL of a single file has no parts, because it needs no listing.
    """
    root, *parts = pattern.split("/")
    if not storage.is_url(pattern):
        return root, parts
    if is_literal(pattern) or (is_link(pattern) and "?" in pattern):
        return pattern, []

    _, bucket, *key_parts = parts
    return f"{root}//{bucket}", key_parts


def _matching_names(directory: str, part: str, *, directories: bool) -> list[str]:
    """Return the names of the subdirectories, or else the files, that match part of a pattern."""
    # We may lack permission to list the directory, so list it only if we must.
    is_remote = storage.is_url(directory)
    if is_literal(part) and directories:
        return [unescape(part)]
    if is_literal(part) and not is_remote:
        return [unescape(part)] if os.path.isfile(f"{directory}/{unescape(part)}") else []

    if is_remote:
        entries = listing.list_directory(directory)
        kinds = {name: info["type"] == "directory" for name, info in entries if name}
    else:
        kinds = _local_entries(directory, follow_symlinks=part != "**")

    names = [name for name, is_directory in kinds.items() if is_directory == directories]
    if not part.startswith("."):
        names = [name for name in names if not name.startswith(".")]
    return fnmatch.filter(names, part.replace("[^", "[!"))  # fnmatch has no [^a]


def _local_entries(directory: str, *, follow_symlinks: bool) -> dict[str, bool]:
    """Return whether each entry of a directory is itself a directory, by name."""
    if not os.path.isdir(f"{directory}/"):
        return {}

    kinds = {}
    with os.scandir(f"{directory}/") as entries:
        for entry in entries:
            if entry.is_symlink():  # Unlike `is_dir`, `isdir` accepts an inaccessible target.
                kinds[entry.name] = follow_symlinks and os.path.isdir(entry)
            else:
                kinds[entry.name] = entry.is_dir()
    return kinds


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
