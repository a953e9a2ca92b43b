"""Serialize manifests for storage on disk and on replicas.

The format is JSON lines, with a header followed by one line per entry (manifest.py). The last line
is a seal that records the split count, so that corruption can be detected. For a stream
(stream_manifest.py), the header contains the schedule and there is one line per input.

This uses the json module, because msgspec and orjson reject file names that are not UTF-8.
"""

from __future__ import annotations

import json
import zlib
from pathlib import Path
from typing import Any

import msgspec

from faultline_common.files import atomic_file
from faultline_common.wording import plural, sentence
from wc.crdt.batching import LARGEST_VALUE
from wc.jobs.manifests.manifest import Entry, InputFile, Manifest, ManifestError, is_retracted
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.manifests.splits import FileSplit
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.old_formats import upgrade_manifest_header

#: Version 2 adds shared splits and version 3 adds streams. The lowest possible version is written.
VERSIONS = (1, 2, 3)


def _row(entry: Entry) -> list[Any]:
    """Convert a manifest entry to a JSON row.

    The row is [path, size, mtime, compression, whole] for a single file, or [[[path, size, mtime],
    ...]] for a shared split. Retracted entries have an extra `true` at the end.
    """
    row = [*entry[:-1]] if isinstance(entry, InputFile) else [[file[:3] for file in entry]]
    return [*row, True] if is_retracted(entry) else row


def _entry(row: list[Any]) -> Entry:
    if isinstance(row[0], str):
        return InputFile(*row)
    retracted = row[1:] == [True]
    return tuple(InputFile(p, size, mtime, "none", False, retracted) for p, size, mtime in row[0])


def _rows(manifest: Manifest) -> list[Any]:
    """Convert a manifest to JSON rows, except for the final row that holds the split count."""
    if isinstance(manifest, StreamManifest):
        stream = {
            "schedule": msgspec.to_builtins(manifest.schedule),
            "origin": [manifest.index, manifest.of],
            "arrivals": manifest.arrivals,
            "renamed": manifest.renamed,
        }
        inputs = [[*vars(file).values()] for file in manifest.inputs]
        return [{"version": VERSIONS[2], "revision": manifest.revision, "stream": stream}, *inputs]
    alone = all(isinstance(entry, InputFile) for entry in manifest.entries)
    head = {
        "version": VERSIONS[0] if alone else VERSIONS[1],
        "split_bytes": manifest.split_bytes,
        "revision": manifest.revision,
    }
    return [head, *map(_row, manifest.entries)]


def _text(manifest: Manifest) -> bytes:
    rows = [*_rows(manifest), {"sealed": manifest.total}]
    # json.dumps produces pure ASCII
    return "".join(json.dumps(row) + "\n" for row in rows).encode()


def _stream(head: dict[str, Any], rows: list[Any], total: int) -> Manifest:
    index, of = head["stream"]["origin"]
    schedule = msgspec.convert(head["stream"]["schedule"], Schedule)
    inputs = [FileSplit(*row) for row in rows]
    if not (arrivals := head["stream"]["arrivals"]):
        return StreamManifest(schedule, inputs, index, of, head["revision"], total)
    manifest = StreamManifest(schedule, (), index, of, head["revision"])
    for file, due in zip(inputs, arrivals, strict=True):
        manifest.append(file, due)
    for seq in head["stream"]["renamed"]:
        manifest.retract_renamed(seq)
    return manifest


def _parse(text: bytes, where: str) -> Manifest:
    try:
        # Parse all lines in one call. This is safe because JSON strings escape their newlines.
        rows = json.loads(b"[" + text.rstrip(b"\n").replace(b"\n", b",") + b"]")
        head, seal = upgrade_manifest_header(rows[0]), rows.pop()
        if head["version"] not in VERSIONS:
            raise ManifestError(
                f"{where} uses format version {head['version']}, but this host only supports "
                f"versions {VERSIONS[0]} to {VERSIONS[-1]}. "
                "Run `fab provision` with the faultline version that wrote it."
            )
        if "stream" in head:
            manifest = _stream(head, rows[1:], seal["sealed"])
        else:
            manifest = Manifest(head["split_bytes"], map(_entry, rows[1:]), head["revision"])
        if seal != {"sealed": manifest.total}:
            raise ValueError(
                f"It lists {plural(manifest.total, 'split')}, but its final record says {seal}."
            )
    except (ValueError, KeyError, TypeError, IndexError) as error:
        raise _corrupt(where, error) from None
    return manifest


def _corrupt(where: str, error: Exception) -> ManifestError:
    reason = sentence(error) or "The file is empty."
    return ManifestError(f"{where} is corrupt: {reason} Start the job again from scratch.")


def pack(manifest: Manifest) -> bytes:
    """Serialize and compress a manifest for storage on a replica."""
    return zlib.compress(_text(manifest), 6)


def unpack(packed: bytes) -> Manifest:
    """Decompress and parse the output of ``pack``.

    Raises ManifestError if the data is corrupt or in an unsupported format.
    """
    try:
        text = zlib.decompress(packed)
    except zlib.error as error:
        raise ManifestError(f"The manifest copy is corrupt: {error}") from None
    return _parse(text, "The manifest copy")


def write(path: Path, manifest: Manifest) -> None:
    """Write a manifest atomically. Raises ManifestError if it is too large to store in Redis."""
    text = _text(manifest)
    if len(text) > LARGEST_VALUE and len(pack(manifest)) > LARGEST_VALUE:
        raise ManifestError(
            f"The list of {manifest.files:,} files for this host exceeds the Redis limit of "
            f"{LARGEST_VALUE:,} bytes. Divide the files among several jobs, or combine them into "
            "larger files."
        )
    atomic_file.write(path, text)


def read(path: Path) -> Manifest:
    """Read a manifest. Raises ManifestError if it is invalid, or FileNotFoundError if missing."""
    return _parse(path.read_bytes(), str(path))


def revision(path: Path) -> int:
    """Read just the revision number from a manifest. Raises the same errors as ``read``."""
    with path.open(encoding="utf-8") as lines:
        try:
            return int(upgrade_manifest_header(json.loads(next(lines)))["revision"])
        except (ValueError, KeyError, TypeError, StopIteration) as error:
            raise _corrupt(str(path), error) from None
