"""Convert manifests (wc/jobs/manifests/manifest_file.py), of which only the header has changed."""

import json
import zlib


def upgrade_manifest(text: bytes) -> bytes:
    """Return a manifest in today's format. Raises ValueError if its header is not JSON."""
    first_line, _, rest = text.partition(b"\n")
    header = json.loads(first_line)

    header.pop("version", None)
    if "stream" in header:
        header["stream"].setdefault("renamed", [])
        header["stream"].setdefault("skipped", {})
    return json.dumps(header).encode() + b"\n" + rest


def upgrade_packed_manifest(packed: bytes) -> bytes:
    """Convert a replica's compressed copy. A damaged one is left for its reader to report."""
    try:
        text = zlib.decompress(packed)
        upgraded = upgrade_manifest(text)
    except (zlib.error, ValueError):
        return packed
    return packed if upgraded == text else zlib.compress(upgraded)
