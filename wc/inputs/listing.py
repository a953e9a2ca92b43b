"""List remote directories, and match their contents against globs."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import takewhile
from posixpath import basename
from typing import TYPE_CHECKING

from faultline_common.files.user_paths import is_literal, unescape
from wc.inputs import globs, s3
from wc.inputs.storage import REJECTED_KEY, filesystem, is_object_store, translate_errors

if TYPE_CHECKING:
    from wc.inputs.fsspec_types import FileInfo, FileSystem

#: An empty, "." or ".." segment of a path.
ODD_SEGMENT = re.compile(r"/\.{0,2}(?=/)|/\.{1,2}\Z")
CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f]")


def is_unsupported(system: FileSystem, path: str) -> bool:
    """Return True if obstore would reject this key, or mistake it for another."""
    is_odd = ODD_SEGMENT.search(path) or CONTROL_CHARACTER.search(path)
    return bool(is_odd) and is_object_store(system)


def names(url: str) -> set[str]:
    """Return the names in a directory, if it exists. Raises StorageError if the listing fails."""
    return {name for name, _ in list_directory(url)}


def list_directory(url: str) -> list[tuple[str, FileInfo]]:
    """Like `names`, but return each name with fsspec's ``info`` dictionary."""
    s3.require_credentials(url)
    system, path = filesystem(url)
    path = re.sub("^([^/]+)//", r"\1/", path)  # obstore reads and writes "bucket//a" as "bucket/a"
    with translate_errors(url, "list"):
        return [(basename(info["name"]), info) for info in _entries(system, f"{path}/")]


def _entries(system: FileSystem, directory: str) -> list[FileInfo]:
    """Return fsspec's ``info`` dictionary for each entry in a directory, whose path ends in "/".

    A missing directory is empty. Any other failure raises the client's exception. On S3, we list
    the directory ourselves if obstore cannot handle its name or one of its keys.
    """
    is_s3 = system.protocol in ("s3", "s3a")
    if is_s3 and is_unsupported(system, directory):
        return list(s3.list_directory(directory))

    try:
        entries = system.ls(directory.rstrip("/") or directory, detail=True)
    except FileNotFoundError:
        return []
    except Exception as error:
        if is_s3 and _is_about_odd_key(error):
            return list(s3.list_directory(directory))
        raise

    # A key such as "directory//a" shows up as an entry with the directory's own name.
    if is_s3 and any(info["name"] == directory for info in entries):
        return list(s3.list_directory(directory))
    return _tidied(entries, directory)


def _is_about_odd_key(error: Exception) -> bool:
    # Control characters in a key can also make the XML invalid.
    return bool(REJECTED_KEY.search(str(error))) or "invalid list response" in str(error)


def _tidied(entries: list[FileInfo], directory: str) -> list[FileInfo]:
    """Remove trailing slashes from the names, and omit the marker for the directory itself."""
    marker = directory.rstrip("/")
    tidied: list[FileInfo] = []
    for info in entries:
        name = info["name"].rstrip("/")
        if name != marker:
            tidied.append({**info, "name": name})
    return tidied


def glob(system: FileSystem, pattern: str) -> dict[str, FileInfo]:
    """Return fsspec's ``info`` dictionary for each matching file, keyed by path.

    fsspec's own functions are not used because they match hidden files, and silently skip
    directories that they cannot list.
    """
    is_match = globs.matcher(pattern)
    matches = {}
    for info in _candidates(system, pattern):
        path = info["name"]
        if is_match(path) or is_match(ODD_SEGMENT.sub("", path)):  # "a/**" includes "a//b"
            matches[path] = info

    # File names can contain brackets, so a file that is named like the pattern takes precedence.
    if pattern in matches:
        return {pattern: matches[pattern]}
    return matches


def _candidates(system: FileSystem, pattern: str) -> Iterator[FileInfo]:
    """Yield the files in every directory that could contain matches for the pattern."""
    parts = pattern.split("/")
    literal_parents = takewhile(is_literal, parts[:-1])
    root = unescape("".join(f"{part}/" for part in literal_parents))

    pending = [root]
    while pending:
        directory = pending.pop()
        try:
            entries = _entries(system, directory)
        except OSError as error:
            raise OSError(f"Cannot list {directory.rstrip('/')}: {error}") from error

        for info in entries:
            if info["type"] != "directory":
                yield info
            elif _may_contain_matches(info["name"], parts):
                pending.append(f"{info['name']}/")


def _may_contain_matches(directory: str, pattern_parts: list[str]) -> bool:
    """Return True if a directory can contain files that match the pattern.

    The parent directories have already passed this test, so only the last name is compared.
    """
    names = directory.split("/")
    if "**" in pattern_parts[: len(names)]:
        return True

    directory_parts = pattern_parts[:-1]  # the last part only matches files
    if len(names) > len(directory_parts):
        return False

    is_match = globs.matcher(directory_parts[len(names) - 1])
    return is_match(names[-1])
