"""List remote directories, and find the files that a URL pattern stands for."""

from __future__ import annotations

import re
from itertools import takewhile
from posixpath import basename
from typing import TYPE_CHECKING, NamedTuple

from faultline_common.files.redaction import is_link
from faultline_common.files.user_paths import is_literal, unescape
from wc.inputs import globs, storage

if TYPE_CHECKING:
    from wc.inputs.fsspec_types import FileInfo, FileSource, FileSystem


class RemoteFile(NamedTuple):
    """A file in a remote store. ``path`` is the name by which ``system`` knows it."""

    url: str
    system: FileSource
    path: str
    info: FileInfo


def names(url: str) -> set[str]:
    """Return the names in a directory, if it exists. Raises StorageError if the listing fails."""
    return {name for name, _ in list_directory(url)}


def list_directory(url: str) -> list[tuple[str, FileInfo]]:
    """Like `names`, but return each name with fsspec's ``info`` dictionary."""
    system, path = storage.filesystem(url)
    path = re.sub("^([^/]+)//", r"\1/", path)  # obstore reads and writes "bucket//a" as "bucket/a"
    with storage.translate_errors(url, "list"):
        return [(basename(info["name"]), info) for info in _entries(system, path)]


def _entries(system: FileSystem, directory: str) -> list[FileInfo]:
    """Return fsspec's ``info`` dictionary for each entry in a directory, if it exists."""
    try:
        entries = system.ls(directory or "/", detail=True)
    except FileNotFoundError:
        return []

    # In an object store, a trailing slash stands for an empty name, as in the key "/a".
    if not storage.is_object_store(system):
        entries = [{**info, "name": info["name"].rstrip("/")} for info in entries]
    # A listing may include a marker for the directory itself.
    return [info for info in entries if info["name"] != directory]


def find(pattern: str) -> list[RemoteFile]:
    """Return the files that match a URL pattern, sorted by path. Raises StorageError."""
    if globs.is_glob(pattern):
        system, path_pattern = storage.filesystem(pattern)
        with storage.translate_errors(pattern, "list"):
            matches = _glob(system, path_pattern)
        files = [RemoteFile(_url_of(path, pattern), system, path, info) for path, info in matches]
    else:
        files = _look_up(pattern if globs.has_query(pattern) else unescape(pattern))
    return [file for file in files if file.info["type"] == "file"]


def _look_up(url: str) -> list[RemoteFile]:
    system, path = storage.source(url)
    with storage.translate_errors(url, "read"):
        if url.partition("://")[0] in storage.OBJECT_STORES:
            _refuse_empty_segment(path)
            if "/" not in path:  # Some stores describe a bucket as if it were an empty file.
                return []
        try:
            return [RemoteFile(_url_of(path, url), system, path, system.info(path))]
        except FileNotFoundError:
            if is_link(url):  # a broken link is an error, rather than a lack of matches
                raise
            return []


def _glob(system: FileSystem, pattern: str) -> list[tuple[str, FileInfo]]:
    """Return the path and fsspec's ``info`` dictionary of each match, sorted by path.

    fsspec's own glob matches hidden files, and silently skips directories that it cannot list.
    """
    glob = globs.Glob(pattern)
    literal_parents = takewhile(is_literal, pattern.split("/")[:-1])
    pending = [unescape("/".join(literal_parents))]
    matches = {}
    while pending:
        directory = pending.pop()
        if storage.is_object_store(system):
            _refuse_empty_segment(f"{directory}/")
        try:
            entries = _entries(system, directory)
        except OSError as error:
            raise OSError(f"Cannot list {directory}: {error}") from error

        for info in entries:
            path = info["name"]
            if info["type"] == "directory":
                if glob.may_match_below(path) or pattern.startswith(f"{path}/"):
                    pending.append(path)
            elif path == pattern:  # A file's name takes precedence, even if it looks like a glob.
                return [(path, info)]
            elif glob.matches(path):
                matches[path] = info
    return sorted(matches.items())


def _refuse_empty_segment(path: str) -> None:
    """Keep obstore from mistaking the key "/a" for "a". It rejects other unusual keys itself."""
    if "//" in path:
        raise ValueError(f"{storage.KEY_RULE} Use another name instead of {path!r}.")


def _url_of(path: str, pattern: str) -> str:
    """Convert one of fsspec's paths to a URL in the same store as ``pattern``.

    A path includes its bucket, as in "bucket/a.txt". It does not include a server, so "/a.txt" and
    the pattern "webhdfs://server/*.txt" give "webhdfs://server/a.txt".
    """
    if is_link(path):
        return path

    scheme, _, location = pattern.partition("://")
    lacks_server = path.startswith("/") and scheme != "memory"  # memory:// has no servers
    if lacks_server:
        server, _, _ = location.partition("/")
        return f"{scheme}://{server}{path}"
    return f"{scheme}://{path}"
