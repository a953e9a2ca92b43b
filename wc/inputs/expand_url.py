"""Expand globs in URLs. This is the remote counterpart of wc/inputs/expand.py."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import takewhile
from typing import Any

from wc.core.files.links import is_link, without_secret
from wc.core.files.user_paths import is_literal, unescape
from wc.inputs import beginning, globs, storage
from wc.inputs.decompress import DECOMPRESSORS
from wc.jobs.manifests.manifest import InputFile
from wc.text import tokenizers

#: Maximum number of files to examine concurrently. Each uses one connection.
CONNECTIONS = 64


def expand_url(pattern: str, tokenizer: str, errors: str) -> tuple[list[InputFile], list[str]]:
    """Find the files that match a URL pattern.

    Returns the valid files, sorted by URL, and an error message for each invalid file.

    Raises OSError if the remote store is unreachable or rejects the lookup.
    """
    whole = not tokenizers.tokenizer(tokenizer).splittable
    is_glob = globs.is_glob(pattern)
    if not (is_glob or globs.has_query(pattern)):
        pattern = unescape(pattern)
    system, name = storage.filesystem(pattern) if is_glob else storage.source(pattern)
    scheme, _, location = pattern.partition("://")
    with storage.translate_errors(pattern):
        matches: dict[str, Any] = {}
        if is_glob:
            matches = _glob(system, name)
        elif is_link(pattern):
            matches[name] = system.info(name)
        else:
            with suppress(FileNotFoundError):
                matches[name] = system.info(name)

    def examine(path: str) -> InputFile | str | None:
        """Return a file's metadata, or an error message if the file cannot be counted.

        Returns None for a directory.
        """
        # fsspec's paths include a bucket, but not a server.
        server = location.partition("/")[0] if path.startswith("/") and scheme != "memory" else ""
        url = path if storage.is_url(path) else f"{scheme}://{server}{path}"
        size, version = storage.status_of(matches[path])
        try:
            with storage.translate_errors(url):
                if not _is_file(system, matches[path]):
                    return None
                head = system.cat_file(path, start=0, end=beginning.BYTES) if size else b""
            kind, reason = beginning.examine(url, head, tokenizer, errors)
        except storage.StorageError as error:
            return str(error)
        if reason:
            return f"{without_secret(url)} {reason}"
        return InputFile(url, size, version, kind, whole or kind in DECOMPRESSORS)

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        found = list(pool.map(examine, sorted(matches)))
    files = [file for file in found if isinstance(file, InputFile)]
    return files, [problem for problem in found if isinstance(problem, str)]


def _glob(system: Any, pattern: str) -> dict[str, Any]:
    """Return fsspec's ``info`` dictionary for each matching file.

    fsspec's own glob function is not used because it matches hidden files, whereas local globs skip
    them.
    """
    parts = pattern.split("/")
    fixed = len(list(takewhile(is_literal, parts[:-1])))
    folder = unescape("".join(f"{part}/" for part in parts[:fixed]))
    with _strict_listing(system):
        depth = None if "**" in parts else len(parts) - fixed
        found = system.find(folder, maxdepth=depth, detail=True)
    if pattern in found:  # file names can contain brackets
        return {pattern: found[pattern]}
    return {path: found[path] for path in filter(globs.matcher(pattern), found)}


@contextmanager
def _strict_listing(system: Any) -> Iterator[None]:
    """Make fsspec's ``find`` raise an error instead of skipping directories it cannot list."""
    listing = system.ls

    def ls(path: str, *given: Any, **options: Any) -> Any:
        try:
            return listing(path, *given, **options)
        except FileNotFoundError:
            raise
        except OSError as error:  # find ignores these
            raise RuntimeError(f"Cannot list {path}: {error}") from error

    system.ls = ls
    try:
        yield
    finally:
        system.ls = listing


def _is_file(system: Any, info: dict[str, Any]) -> bool:
    """Return True for a file, or False for a directory or a directory marker.

    A marker is an object whose key ends in "/". Listings drop the slash, which makes a marker look
    like an empty file.
    """
    if info["type"] != "file" or info["size"]:
        return bool(info["type"] == "file")
    try:
        return bool(system.info(info["name"])["type"] == "file")
    except FileNotFoundError:
        return False
