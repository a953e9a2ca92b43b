"""Check the first records of a JSON Lines file during planning, and look for the chosen field."""

from __future__ import annotations

import codecs
from collections.abc import Iterable
from functools import partial
from itertools import chain

from wc.inputs.encodings import HEAD_BYTES, codec_of, open_content
from wc.jobs.findings import Findings
from wc.jobs.job_options import Reading
from wc.text import json_field
from wc.text.csv_header import BadRecord
from wc.text.csv_records import Consumed

#: How many bytes of a job's input to search for the field, and how many to read at a time.
SEARCHED_BYTES, READ_BYTES = 64 << 20, 1 << 16
#: Until the field has been seen, the other fields are listed for this many files.
LISTED_FILES = 5


def refusal(path: str, content: bytes, reading: Reading, findings: Findings | None) -> str:
    """Explain why a file cannot be counted, or return "" and note whether it has the field.

    ``content`` is the start of the decompressed file. Raises OSError or Damaged if more of the file
    is needed and cannot be read.
    """
    codec = codec_of(content, reading.encoding)[0] or "utf-8"
    text = content.decode(codec, "replace")
    try:
        if len(content) >= HEAD_BYTES:
            text, _, begun = text.rpartition("\n")
            json_field.require_one_record("" if text else begun, 1)
        chunks = list(json_field.read_field([text.encode()], reading.column))
        if findings and not findings.has_field:
            if any(value is not None for values in chunks for value in values):
                findings.has_field = True
            elif len(content) < HEAD_BYTES:
                _search(path, [text.encode()], reading.column, findings)
            elif findings.json_bytes > SEARCHED_BYTES:
                findings.may_have_field = True
            else:
                with open_content(path) as source:
                    pieces = iter(partial(source.read, READ_BYTES), b"")
                    texts = codecs.iterdecode(pieces, codec, "replace")
                    _search(path, map(str.encode, texts), reading.column, findings)
    except BadRecord as error:
        return f"cannot be read as JSON Lines. {error}"
    return ""


def _search(path: str, pieces: Iterable[bytes], name: str, findings: Findings) -> None:
    """Read a file until a record has the field, or the job has used up its SEARCHED_BYTES."""
    lines = b""

    def remember(data: bytes, _: str) -> Consumed:
        nonlocal lines
        lines = data.rpartition(b"\n")[0]
        findings.json_bytes += len(lines)
        return Consumed()

    for values in json_field.read_field(chain(pieces, [b"\n"]), name, remember):
        is_found = values.count(None) < len(values)
        if values and not (is_found or path in findings.keys or len(findings.keys) >= LISTED_FILES):
            fields = chain.from_iterable(map(json_field.fields_of, lines.decode().split("\n")))
            findings.keys[path] = list(dict.fromkeys(fields))
            is_found = name in findings.keys[path]  # It may be null, like an empty column.
        if is_found:
            findings.has_field = True
            return
        if findings.json_bytes > SEARCHED_BYTES:
            findings.may_have_field = True
            return
