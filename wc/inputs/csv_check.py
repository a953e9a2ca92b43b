"""Examine both ends of a CSV file during planning, and spot CSV and JSON among plain text."""

from __future__ import annotations

import os
import re
from contextlib import suppress

from wc.inputs import storage
from wc.inputs.decompress import DECOMPRESSORS, Damaged
from wc.inputs.encodings import HEAD_BYTES, MARK_BYTES, codec_of, open_content
from wc.jobs.findings import Findings, SkippedRows
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import Compression
from wc.text import csv_quoting, csv_titles
from wc.text.csv_empty_rows import count_empty_rows
from wc.text.csv_header import COLUMN, COMMENT, OTHER_LINES, SEPARATORS, BadRecord, Header, names_in
from wc.text.json_field import is_json_lines
from wc.text.tweets_csv import ColumnReader

#: Enough to find a header below title rows, in any encoding.
HEADER_BYTES = 4 * csv_titles.SEARCHED + MARK_BYTES
#: To keep planning fast, only this many files are checked for CSV and JSON, plus as many again
#: whose names suggest one of those formats.
SEARCHED_FILES = 50
#: Reaching the end of a compressed file takes as long as counting it, so planning decompresses only
#: this many bytes in all to look for empty rows.
UNPACKED_BYTES = 32 << 20
#: A file with no `text` column or CSV extension counts as CSV if this many records match its
#: header.
REGULAR_RECORDS = 3

#: A plausible name for a column: a few words that do not start with a digit.
_NAME = re.compile(r"[^\W\d][\w.()/%#?:-]*+(?: [\w.()/%#?:-]++){0,3}")


def refusal(
    path: str, kind: Compression, content: bytes, reading: Reading, findings: Findings | None
) -> str:
    """Explain why a file cannot be counted as CSV, or return "" and note any skipped rows.

    ``content`` is the start of the decompressed file. Raises OSError or Damaged if more of the file
    is needed and cannot be read.
    """
    codec, _ = codec_of(content, reading.encoding)
    skips_rows = reading.csv_rules >= 4
    text, is_whole = _text(content, codec, reading.quoting), len(content) < HEAD_BYTES
    if reading.by_field and re.match(r'\s*\[\s*[\[{"]', text):  # it might pass for a header
        return (
            "holds a JSON array. If it is an array of objects, convert it to JSON Lines with "
            "`jq -c '.[]' FILE > FILE.jsonl`."
        )
    header = _header(text, reading.column, is_whole)
    if skips_rows and not is_whole and (header is None or kind in DECOMPRESSORS):
        with open_content(path) as source:
            content = source.read(HEADER_BYTES)
        text, is_whole = _text(content, codec, reading.quoting), len(content) < HEADER_BYTES
        header = _header(text, reading.column, is_whole)
    if "{" in text and _has_lines_above_json(_text(content, codec), header):
        return f"has other lines above its first JSON object. {OTHER_LINES}"
    end = begin = text.encode(errors="surrogateescape")
    if not is_whole:
        end = b"" if kind in DECOMPRESSORS else _end(path, codec)
    if header and len(content) > HEAD_BYTES and not header.titles:
        begin, is_whole = begin[:HEAD_BYTES], False  # leave the other records to the workers
    if reason := _parsing_problem(begin, None if is_whole else end, reading):
        return reason
    if findings and header and header.repeats_column:
        findings.repeated_columns[path] = header.names[header.column]
    if findings and header and skips_rows:
        findings.has_column = True
        if rival := csv_titles.find_rival(text, header, reading.column):
            findings.unclear[path] = (header.line(text), rival.line(text))
        if not end and kind in DECOMPRESSORS:
            end = _packed_end(path, codec, findings)
        rows = SkippedRows(
            title_rows=header.titles, empty_rows=count_empty_rows(end, header.layout)
        )
        if any(rows.values()):
            findings.skipped[path] = rows
    return ""


def _has_lines_above_json(text: str, header: Header | None) -> bool:
    """Return True if JSON Lines follows some comments, or titles that do not name the column."""
    record = re.search(r'[\r\n][ \t]*\{ *"[^\r\n]*(\} *[\r\n]|\Z)', text)
    if not record or is_json_lines(text):
        return False
    above = [*filter(None, map(str.strip, text[: record.start()].splitlines()))]
    # A comment or a record that mentions the column can pass for a header.
    return all(map(COMMENT.match, above)) or (not header and len(above) <= csv_titles.MOST_TITLES)


def _parsing_problem(begin: bytes, end: bytes | None, reading: Reading) -> str:
    """Explain why a file cannot be counted as CSV, or return "" if it looks valid.

    This catches problems that would fail the job or skew its counts, such as a missing column or
    records with too many fields.

    ``begin`` and ``end`` are the file's first and last bytes, in UTF-8. If ``end`` is None,
    ``begin`` is the whole file.
    """
    text = begin.decode(errors="surrogateescape").removeprefix("\ufeff")
    rules = max(2, reading.csv_rules)
    reader = ColumnReader(rules, reading.column, quoting=reading.quoting)
    try:
        reader.feed(text.encode(errors="surrogateescape"))
        if end is None:
            reader.finish()
            text, end = text + "\n", begin
    except BadRecord as error:
        return f"cannot be read as {'tweets' if reading.is_csv else 'CSV or JSON Lines'}. {error}"
    if not (header := reader.header):
        return ""
    rest = text[header.size :]
    record = header.layout.record.match(rest)
    keeps_return = reading.is_csv and header.column == len(header.names) - 1
    if header.layout.line_end == "\n" and keeps_return and record and record[1].endswith("\r\n"):
        return (
            "has mixed line endings, so \\r would be counted as part of some words. "
            "Convert it with `dos2unix`."
        )
    return _extra_rows(header, reading.column, rest, end) if rules < 4 else ""


def _extra_rows(header: Header, column: str, rest: str, end: bytes) -> str:
    """Describe any rows that tokenizers before version 4 would mistake for records."""
    name = header.names[header.column]
    if name != column:
        for line in re.split(r"\r*\n|\r", rest)[:2]:
            if column in names_in(line):
                return (
                    f"has two header rows, one with a {name!r} column and one with a {column!r} "
                    "column. Delete one of the rows."
                )
    last = re.split(rb"[\r\n]+", end.rstrip(b" \r\n"))[-1]
    if header.layout.separator.encode() in last and not last.strip(b" \t,;|"):
        return (
            "ends with empty rows, which would be counted as the word 'nan'. Delete them and save "
            "the file again."
        )
    return ""


def look_for_table(path: str, content: bytes, codec: str, findings: Findings) -> None:
    """Record the file in ``findings`` if it is the first that seems to be JSON or CSV."""
    is_named = ".csv" in path or ".tsv" in path
    limit = SEARCHED_FILES * (2 if is_named or "json" in path else 1)
    if findings.table or findings.json or findings.searched >= limit:
        return
    findings.searched += 1
    text = _text(content, codec)
    if is_json_lines(text.lstrip().removeprefix("[")):
        findings.json = path
    elif _has_text_column(text, is_named):
        findings.table = path
    elif not findings.other_table and _is_table(text, is_named):
        findings.other_table = path


def _has_text_column(text: str, is_named: bool) -> bool:
    lines = text.lower().splitlines()[: csv_titles.MOST_TITLES + 1 if is_named else 1]
    if not any(COLUMN in names_in(line) for line in lines):
        return False
    return _starts_table(text, COLUMN, records=0 if is_named else 1)


def _is_table(text: str, is_named: bool) -> bool:
    """Return True if the first line looks like a header, and the file's name or records agree."""
    first, *others = names_in(re.split("[\r\n]", text, maxsplit=1)[0])
    # pandas leaves the name of its index column empty.
    if not others or not all(map(_NAME.fullmatch, [first or "index", *others])):
        return False
    return _starts_table(text, others[-1], records=0 if is_named else REGULAR_RECORDS)


def _starts_table(text: str, column: str, records: int) -> bool:
    """Return True if a header has this column and others, and the first ``records`` match it."""
    if not (header := _header(text, column, is_whole=True)) or len(header.names) < 2:
        return False
    layout, end = header.layout, header.size
    for _ in range(records):
        record = layout.record.match(text + layout.line_end, end)
        if not record or len(layout.fields(record[1])) != len(header.names):
            return False
        end = record.end()
    return not (records and layout.padded)  # Prose has a space after each comma.


def _text(content: bytes, codec: str, quoting: str = "standard") -> str:
    """Decode part of a file. Quotes that are text are masked, as they are for the workers."""
    text = content.decode(codec or "utf-8", "replace").removeprefix("\ufeff")
    if quoting == "standard":
        return text
    return csv_quoting.mask(text.encode(), quoting).decode(errors="surrogateescape")


def _header(text: str, column: str, is_whole: bool) -> Header | None:
    with suppress(BadRecord):
        return csv_titles.find_header(text, column, is_whole)
    return None


def _end(path: str, codec: str) -> bytes:
    """Return the end of a file as UTF-8, including all of its trailing empty rows."""
    with storage.open_file(path) as file:
        size, length = file.seek(0, os.SEEK_END), HEAD_BYTES
        while True:
            start = file.seek(max(0, size - length) // 4 * 4)  # do not divide a code unit
            text = _text(file.read(size - start), codec)
            if not start or text.strip(f"{SEPARATORS} \r\n"):
                return text.encode()
            length *= 4


def _packed_end(path: str, codec: str, findings: Findings) -> bytes:
    """Return a compressed file's text as UTF-8. If it is too large, note that and return b""."""
    if (limit := UNPACKED_BYTES - findings.unpacked) > 0:
        # The workers report any damage, as they do if it is further into the file.
        with suppress(Damaged), open_content(path) as source:
            content = source.read(limit)
            findings.unpacked += len(content)
            if len(content) < limit:
                return _text(content, codec).encode()
    findings.unchecked.add(path)
    return b""
