"""Check the first records of a JSON Lines file during planning, and look for the chosen field."""

from __future__ import annotations

import codecs
from collections.abc import Iterable
from functools import partial
from itertools import chain

from wc.inputs.encodings import HEAD_BYTES, codec_of, open_content
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import Reading
from wc.text import json_field
from wc.text.csv_header import BadRecord
from wc.text.csv_records import Consumed

#: How many bytes of a job's input to search for the field.
SEARCHED_BYTES = 64 << 20
#: How many bytes to read at a time.
READ_BYTES = 1 << 16
#: Until the field has been seen, the other fields are listed for this many files.
LISTED_FILES = 5


def refusal(path: str, content: bytes, reading: Reading, findings: Findings | None) -> str:
    """Explain why a file cannot be counted, or return "" and note whether it has the field.

    ``content`` is the start of the decompressed file. Raises OSError or Damaged if more of the file
    is needed and cannot be read.
    """
    try:
        _check(path, content, reading, findings)
    except BadRecord as error:
        return f"cannot be read as JSON Lines. {error}"
    return ""


def _check(path: str, content: bytes, reading: Reading, findings: Findings | None) -> None:
    """Raise BadRecord if a file's first lines are malformed, and then look for the field."""
    codec, _ = codec_of(content, reading.encoding)
    codec = codec or "utf-8"
    text = content.decode(codec, "replace")
    is_whole_file = len(content) < HEAD_BYTES
    if not is_whole_file:
        text = _complete_lines(text)

    first_lines = text.encode()
    has_value = _has_value(first_lines, reading.column)  # this also validates the lines

    # The search is over as soon as one of the job's files has the field.
    if not findings or findings.has_field:
        return

    if has_value:
        findings.has_field = True
    elif is_whole_file:
        _search(path, [first_lines], reading.column, findings)
    else:
        _search_file(path, codec, reading.column, findings)


def _complete_lines(text: str) -> str:
    """Drop the line that is cut off. If it is the first, check that it starts only one object."""
    lines, _, cut_off_line = text.rpartition("\n")
    if not lines:
        json_field.require_one_record(cut_off_line, number=1)
    return lines


def _has_value(lines: bytes, name: str) -> bool:
    """Return True if the field has a value on any line. Raises BadRecord if any is malformed."""
    values = list(chain.from_iterable(json_field.read_field([lines], name)))
    return any(value is not None for value in values)


def _search_file(path: str, codec: str, name: str, findings: Findings) -> None:
    """Search a file for the field from its start, unless the job has searched enough already."""
    if findings.json_bytes > SEARCHED_BYTES:
        findings.may_have_field = True
        return

    with open_content(path) as source:
        pieces = iter(partial(source.read, READ_BYTES), b"")
        texts = codecs.iterdecode(pieces, codec, "replace")
        _search(path, (text.encode() for text in texts), name, findings)


def _search(path: str, pieces: Iterable[bytes], name: str, findings: Findings) -> None:
    """Read a file until a record has the field, or the job has used up its SEARCHED_BYTES."""
    observer = _LineObserver(findings)
    pieces = chain(pieces, [b"\n"])  # the observer only sees lines that end in a newline

    for values in json_field.read_field(pieces, name, fast=observer.observe):
        if values.count(None) < len(values):  # some record has a value
            findings.has_field = True
            return

        # List the fields that the records do have. A field that is always null still exists.
        if values and _should_list_fields(path, findings):
            field_names = _field_names(observer.latest)
            findings.keys[path] = field_names
            if name in field_names:
                findings.has_field = True
                return

        if findings.json_bytes > SEARCHED_BYTES:
            findings.may_have_field = True
            return


class _LineObserver:
    """Remembers the lines that `read_field` is about to parse, and adds them to `json_bytes`."""

    def __init__(self, findings: Findings) -> None:
        self._findings = findings
        self.latest = b""

    def observe(self, data: bytes, _name: str) -> Consumed:
        """Act as a fast path that consumes nothing."""
        self.latest, _, _ = data.rpartition(b"\n")
        self._findings.json_bytes += len(self.latest)
        return Consumed()


def _should_list_fields(path: str, findings: Findings) -> bool:
    return path not in findings.keys and len(findings.keys) < LISTED_FILES


def _field_names(lines: bytes) -> list[str]:
    """Return the distinct names of the fields on some valid lines, in order of appearance."""
    names: list[str] = []
    for line in lines.decode().split("\n"):
        names += json_field.fields_of(line)
    return list(dict.fromkeys(names))
