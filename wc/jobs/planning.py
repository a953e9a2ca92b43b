"""Build a host's manifest from its share of a job's input files.

A share is a dictionary with these keys:

- "files": a list of [path, size, mtime in ns, compression, whole].
- "share": the maximum number of small files per split.
- "shared_bytes": the maximum size of such a split (default: SHARED_BYTES).

The result is deterministic, so every host builds the same manifest from a given share.
"""

from __future__ import annotations

from typing import Any

from wc.jobs.manifests.manifest import Entry, InputFile, Manifest
from wc.jobs.manifests.small_files import SHARED_BYTES, group_small_files
from wc.jobs.manifests.splits import Compression, FileSplit
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import JobSpec

Share = dict[str, Any]


def entries_of(share: Share, split_bytes: int) -> list[Entry]:
    """Convert the files assigned to a host into manifest entries."""
    files = (InputFile(*row) for row in share["files"])
    shared_bytes = int(share.get("shared_bytes", SHARED_BYTES))
    return group_small_files(files, int(share.get("share", 1)), split_bytes, shared_bytes)


def first_manifest(share: Share, spec: JobSpec, origin: str) -> Manifest:
    """Build a host's initial manifest from the files assigned to it."""
    if spec.stream is None:
        return Manifest(spec.split_bytes, entries_of(share, spec.split_bytes))
    inputs = [_input(*row) for row in share["files"]]
    index = spec.origins.index(origin)
    return StreamManifest(spec.stream.schedule, inputs, index, len(spec.origins))


def _input(
    path: str,
    size: int,
    mtime_ns: int,
    compression: Compression,
    _: bool,
    offset: int = 0,
    length: int | None = None,
) -> FileSplit:
    """Create a split for a whole file or for a batch of its records."""
    return FileSplit(path, offset, size if length is None else length, size, mtime_ns, compression)
