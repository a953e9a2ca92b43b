"""Serialize manifests for storage on disk and on replicas.

The format is JSON lines, with a header followed by one line per entry (manifest.py). The last line
is a seal that records the split count. For a stream (stream_manifest.py), the header contains the
schedule and there is one line per input. On disk, the whole text has a checksum and a spare copy.

This uses the json module, because msgspec and orjson reject file names that are not UTF-8.
"""

from __future__ import annotations

import json
import zlib
from pathlib import Path
from typing import Any

import msgspec

from faultline_common.files.checked_json import ChecksumError
from faultline_common.wording import plural, sentence
from wc.crdt.batching import LARGEST_VALUE
from wc.jobs import spare_copies
from wc.jobs.manifests.manifest import Entry, InputFile, Manifest, ManifestError, is_retracted
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.manifests.splits import Compression, FileSplit
from wc.jobs.manifests.stream_manifest import StreamManifest

COMPRESSION_LEVEL = 6


def _text(manifest: Manifest) -> bytes:
    lines = _stream_lines(manifest) if isinstance(manifest, StreamManifest) else _lines(manifest)
    lines.append(json.dumps({"sealed": manifest.total}))
    # json.dumps produces pure ASCII
    return ("\n".join(lines) + "\n").encode()


def _lines(manifest: Manifest) -> list[str]:
    """Return the header and entries of an ordinary job's manifest."""
    header = {"split_bytes": manifest.split_bytes, "revision": manifest.revision}
    return [json.dumps(header)] + [_entry_line(entry) for entry in manifest.entries]


def _stream_lines(manifest: StreamManifest) -> list[str]:
    """Return the header and inputs of a stream's manifest."""
    header = {
        "revision": manifest.revision,
        "stream": {
            "schedule": msgspec.to_builtins(manifest.schedule),
            "origin": [manifest.index, manifest.host_count],
            "arrivals": manifest.arrivals,
            "renamed": manifest.renamed,
            "skipped": manifest.skipped,
        },
    }
    return [json.dumps(header)] + [file.to_json() for file in manifest.inputs]


def _entry_line(entry: Entry) -> str:
    """Convert a manifest entry to a JSON row.

    The row is [path, size, mtime, compression, whole] for a single file, or [[[path, size, mtime],
    ...]] for a shared split. Retracted entries have an extra `true` at the end.
    """
    retracted_mark = [True] if is_retracted(entry) else []
    if isinstance(entry, InputFile):
        path, size, mtime_ns, compression, whole, _retracted = entry
        return json.dumps([path, size, mtime_ns, compression, whole, *retracted_mark])

    files = [(file.path, file.size, file.mtime_ns) for file in entry]
    return json.dumps([files, *retracted_mark])


def _entry(row: list[Any]) -> Entry:
    """Convert a row that was written by ``_entry_line`` back to an entry."""
    is_single_file = isinstance(row[0], str)
    if is_single_file:
        return InputFile(*row)

    files, *marks = row  # a retracted entry ends with `true`
    retracted = marks == [True]
    # Only plain files share a split.
    compression: Compression = "none"
    whole = False
    return tuple(
        InputFile(path, size, mtime_ns, compression, whole, retracted)
        for path, size, mtime_ns in files
    )


def _stream(header: dict[str, Any], inputs: list[FileSplit], total: int) -> StreamManifest:
    """Rebuild a stream's manifest, which has ``total`` splits."""
    stream = header["stream"]
    index, host_count = stream["origin"]
    schedule = msgspec.convert(stream["schedule"], Schedule)
    if not stream["arrivals"]:
        return StreamManifest(schedule, inputs, index, host_count, header["revision"], total)

    # The files came from a watched directory, so replay their arrivals and renames.
    manifest = StreamManifest(schedule, (), index, host_count, header["revision"])
    for file, due in zip(inputs, stream["arrivals"], strict=True):
        manifest.append(file, due)
    for seq in stream["renamed"]:
        manifest.retract_renamed(seq)
    return manifest


def _parse(text: bytes, where: str) -> Manifest:
    """Parse a manifest, or raise ManifestError. ``where`` names its source in error messages."""
    try:
        return _decode(text)
    except (ValueError, KeyError, TypeError, IndexError) as error:
        raise _corrupt(where, error) from None


def _decode(text: bytes) -> Manifest:
    # Parse all lines in one call. This is safe because JSON strings escape their newlines.
    lines = json.loads(b"[" + text.rstrip(b"\n").replace(b"\n", b",") + b"]")
    header = lines[0]
    rows = lines[1:-1]
    seal = lines[-1]

    manifest: Manifest
    if "stream" in header:
        total = seal["sealed"]
        manifest = _stream(header, [FileSplit(*row) for row in rows], total)
        manifest.skipped = header["stream"]["skipped"]
    else:
        manifest = Manifest(header["split_bytes"], map(_entry, rows), header["revision"])

    if seal != {"sealed": manifest.total}:
        raise ValueError(
            f"It lists {plural(manifest.total, 'split')}, but its final record says {seal}."
        )
    return manifest


def _corrupt(where: str, error: Exception) -> ManifestError:
    reason = sentence(error) or "The file is empty."
    return ManifestError(f"{where} is corrupt: {reason} Start the job again from scratch.")


def pack(manifest: Manifest) -> bytes:
    """Serialize and compress a manifest for storage on a replica."""
    return zlib.compress(_text(manifest), COMPRESSION_LEVEL)


def unpack(packed: bytes) -> Manifest:
    """Decompress and parse the output of ``pack``.

    Raises ManifestError if the data is corrupt.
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
    spare_copies.write(path, text)


def read(path: Path) -> Manifest:
    """Read a manifest. Raises ManifestError if it is invalid, or FileNotFoundError if missing."""
    try:
        return _parse(spare_copies.read(path), str(path))
    except ChecksumError:
        raise ManifestError(spare_copies.describe_loss(path)) from None


def revision(path: Path) -> int:
    """Read just the revision number from a manifest. Raises the same errors as ``read``."""
    try:
        header = json.loads(spare_copies.read_first_line(path))
        return int(header["revision"])
    except ChecksumError:
        raise ManifestError(spare_copies.describe_loss(path)) from None
    except (ValueError, KeyError, TypeError) as error:
        raise _corrupt(str(path), error) from None
