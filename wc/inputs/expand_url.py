"""Expand globs in URLs. This is the remote counterpart of wc/inputs/expand.py."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from cgroups.common.wording import sentence
from wc.core.files.links import is_link, without_secret
from wc.core.files.printable import printable
from wc.core.files.user_paths import escape, unescape
from wc.inputs import beginning, globs, storage
from wc.inputs.encodings import HEAD_BYTES
from wc.inputs.storage import listing, s3
from wc.inputs.storage.errors import KEY_RULE
from wc.jobs.findings import Findings
from wc.jobs.manifests.manifest import InputFile
from wc.jobs.reading import Reading

#: Maximum number of files to examine concurrently. Each uses one connection.
CONNECTIONS = 64


def expand_url(
    pattern: str, reading: Reading, findings: Findings | None
) -> tuple[list[InputFile], list[str]]:
    """Find the files that match a URL pattern.

    Returns the valid files, sorted by URL, and an error message for each invalid file.

    Raises OSError if the remote store is unreachable or rejects the lookup.
    """
    is_glob = globs.is_glob(pattern)
    if not (is_glob or globs.has_query(pattern)):
        pattern = unescape(pattern)
    s3.require_credentials(pattern)
    system, name = storage.filesystem(pattern) if is_glob else storage.source(pattern)
    scheme, _, location = pattern.partition("://")
    with storage.translate_errors(pattern, "list" if is_glob else "read"):
        matches: dict[str, Any] = {}
        if is_glob:
            matches = listing.glob(system, name)
        elif is_link(pattern):
            matches[name] = system.info(name)
        elif _is_unsupported_key(system, name):
            return [], [_rejection(pattern)]
        else:
            with suppress(FileNotFoundError):
                matches[name] = system.info(name)

    def examine(path: str) -> InputFile | str | None:
        """Return a file's metadata, or an error message if the file cannot be counted.

        Returns None for a directory.
        """
        # fsspec's paths include a bucket, but not a server.
        server = location.partition("/")[0] if path.startswith("/") and scheme != "memory" else ""
        url = path if is_link(path) else f"{scheme}://{server}{path}"
        if matches[path]["type"] != "file":
            return None
        if is_glob and listing.is_unsupported(system, path):
            return _rejection(url)
        size, version = storage.status_of(matches[path])
        try:
            with storage.translate_errors(url, "read"):
                head = system.cat_file(path, start=0, end=HEAD_BYTES) if size else b""
            kind, whole, reason = beginning.examine(url, head, reading, findings)
        except storage.StorageError as error:
            return str(error)
        except OSError as error:  # for example, there is too little memory to decompress it
            return f"{printable(url)}: {sentence(error.strerror or error)}"
        if reason:
            return f"{without_secret(url)} {reason}"
        return InputFile(url, size, version, kind, whole)

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        found = list(pool.map(examine, sorted(matches)))
    files = [file for file in found if isinstance(file, InputFile)]
    return files, [problem for problem in found if isinstance(problem, str)]


def _is_unsupported_key(system: Any, path: str) -> bool:
    """Return True if the key exists but obstore cannot read it. It would read "/a" as "a"."""
    with suppress(OSError):  # reading a single file does not require permission to list
        return listing.is_unsupported(system, path) and path in listing.glob(system, escape(path))
    return False


def _rejection(url: str) -> str:
    return f"{printable(url)}: {KEY_RULE} Rename the object, or leave it out of the input."
