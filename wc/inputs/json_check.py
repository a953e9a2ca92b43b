"""Examine the first records of a JSON Lines file during planning."""

from __future__ import annotations

from wc.inputs import storage
from wc.inputs.decompress import DECOMPRESSORS, decompressed
from wc.inputs.encodings import HEAD_BYTES, codec_of
from wc.jobs.findings import Findings
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import Compression
from wc.text import json_field
from wc.text.csv_header import BadRecord

#: Until the field has been seen, this many bytes are read from each of the first few files.
SEARCHED_BYTES, SEARCHED_FILES = 1 << 20, 5


def refusal(
    path: str, kind: Compression, content: bytes, reading: Reading, findings: Findings | None
) -> str:
    """Explain why a file cannot be counted, or return "" and note whether it has the field.

    ``content`` is the start of the decompressed file. Raises OSError or Damaged if more of the file
    is needed and cannot be read.
    """
    try:
        _, has_field = _sample(content, HEAD_BYTES, reading)
        if findings and not findings.has_field and not has_field:
            if len(findings.keys) >= SEARCHED_FILES:
                return ""
            with storage.open_file(path) as file:
                source = decompressed(file, kind) if kind in DECOMPRESSORS else file
                text, has_field = _sample(source.read(SEARCHED_BYTES), SEARCHED_BYTES, reading)
            if first := text.lstrip(json_field.BLANK).partition("\n")[0]:
                findings.keys[path] = json_field.keys_of(first)
    except BadRecord as error:
        return f"cannot be read as JSON Lines. {error}"
    if findings and has_field:
        findings.has_field = True
    return ""


def _sample(content: bytes, limit: int, reading: Reading) -> tuple[str, bool]:
    """Return the complete lines in a file's first ``limit`` bytes, and whether any has a value."""
    text = content.decode(codec_of(content, reading.encoding)[0] or "utf-8", "replace")
    if len(content) >= limit:
        text = text.rpartition("\n")[0]
    chunks = list(json_field.read_field([text.encode()], reading.column))
    return text, any(value is not None for values in chunks for value in values)
