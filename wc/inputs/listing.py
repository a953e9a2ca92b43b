"""List remote directories, and match their contents against globs."""

from __future__ import annotations

import re
from itertools import takewhile
from typing import Any

from faultline_common.files.user_paths import is_literal, unescape
from wc.inputs import globs, s3
from wc.inputs.storage import OBJECT_STORES, REJECTED_KEY, filesystem, translate_errors

#: An empty, "." or ".." segment of a path.
ODD_SEGMENT = re.compile(r"/\.{0,2}(?=/)|/\.{1,2}\Z")
CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f]")


def is_unsupported(system: Any, path: str) -> bool:
    """Return True if obstore would reject this key, or mistake it for another."""
    is_odd = ODD_SEGMENT.search(path) or CONTROL_CHARACTER.search(path)
    return bool(is_odd) and str(system.protocol) in OBJECT_STORES


def names(url: str) -> set[str]:
    """Return the names in a directory, if it exists. Raises StorageError if the listing fails."""
    return {name for name, _ in list_directory(url)}


def list_directory(url: str) -> list[tuple[str, dict[str, Any]]]:
    """Like `names`, but return each name with fsspec's ``info`` dictionary."""
    s3.require_credentials(url)
    system, path = filesystem(url)
    path = re.sub("^([^/]+)//", r"\1/", path)  # obstore reads and writes "bucket//a" as "bucket/a"
    with translate_errors(url, "list"):
        return [(info["name"].rpartition("/")[2], info) for info in _entries(system, f"{path}/")]


def _entries(system: Any, directory: str) -> list[dict[str, Any]]:
    """Return fsspec's ``info`` dictionary for each entry in a directory, whose path ends in "/".

    A missing directory is empty. Any other failure raises the client's exception.
    """
    is_s3, name = system.protocol in ("s3", "s3a"), directory.rstrip("/")
    if is_s3 and is_unsupported(system, directory):
        return list(s3.list_directory(directory))
    try:
        found = system.ls(name or directory, detail=True)
    except FileNotFoundError:
        return []
    except Exception as error:
        # Control characters can also make the XML invalid.
        if is_s3 and (REJECTED_KEY.search(str(error)) or "invalid list response" in str(error)):
            return list(s3.list_directory(directory))
        raise
    if is_s3 and any(info["name"] == directory for info in found):  # a key starts with "/"
        return list(s3.list_directory(directory))
    found = [{**info, "name": info["name"].rstrip("/")} for info in found]
    return [info for info in found if info["name"] != name]  # omit the directory's own marker


def glob(system: Any, pattern: str) -> dict[str, Any]:
    """Return fsspec's ``info`` dictionary for each matching file, keyed by path.

    fsspec's own functions are not used because they match hidden files, and silently skip
    directories that they cannot list.
    """
    parts = pattern.split("/")
    pending = [unescape("".join(f"{part}/" for part in takewhile(is_literal, parts[:-1])))]
    matches, found = globs.matcher(pattern), {}
    while pending:
        directory = pending.pop()
        try:
            listed = _entries(system, directory)
        except OSError as error:
            raise OSError(f"Cannot list {directory.rstrip('/')}: {error}") from error
        for info in listed:
            path = info["name"]
            if info["type"] == "directory":
                if _may_contain_matches(path, parts):
                    pending.append(f"{path}/")
            elif matches(path) or matches(ODD_SEGMENT.sub("", path)):  # "a/**" includes "a//b"
                found[path] = info
    # File names can contain brackets.
    return {pattern: found[pattern]} if pattern in found else found


def _may_contain_matches(directory: str, parts: list[str]) -> bool:
    *parents, name = directory.split("/")
    depth = len(parents)
    if "**" in parts[: depth + 1]:
        return True
    return depth < len(parts) - 1 and globs.matcher(parts[depth])(name)
