"""Examine both ends of a CSV file during planning, and spot CSV and JSON among plain text."""

from __future__ import annotations

import codecs
import os
import re
from contextlib import suppress
from functools import cached_property

from wc.inputs import storage
from wc.inputs.csv_reader import unquoted_test
from wc.inputs.decompress import DECOMPRESSORS, Damaged
from wc.inputs.encodings import HEAD_BYTES, MARK_BYTES, codec_of, open_content
from wc.jobs.input_findings import Findings, SkippedRows
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import Compression
from wc.text import csv_quoting, csv_titles
from wc.text.csv_empty_rows import count_empty_rows
from wc.text.csv_header import (
    COLUMN,
    COMMENT,
    OTHER_LINES,
    SEPARATORS,
    BadRecord,
    Header,
    names_in,
)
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
_NAME = re.compile(
    r"[^\W\d][\w.()/%#?:-]*+"  # the first word
    r"(?: [\w.()/%#?:-]++){0,3}"  # up to three more
)
#: The start of a JSON array of objects, arrays or strings.
_JSON_ARRAY = re.compile(r'\s*\[\s*[\[{"]')
#: A JSON object on a line other than the first.
_LATER_JSON_LINE = re.compile(
    r'[\r\n][ \t]*\{ *"'  # the line starts with a brace and a key
    r"[^\r\n]*(\} *[\r\n]|\Z)"  # and ends with a brace, unless it is cut off
)
#: The size of a UTF-32 code unit, which is a multiple of that of every other encoding.
_CODE_UNIT_BYTES = 4


class _Excerpt:
    """The start of a decompressed CSV file, from reading up to ``limit`` bytes."""

    def __init__(self, content: bytes, limit: int, codec: str, reading: Reading) -> None:
        self.content = content
        self.codec = codec
        self.column = reading.column
        self.text = _text(content, codec, reading.quoting)
        self.is_whole_file = len(content) < limit

    @cached_property
    def header(self) -> Header | None:
        """The file's header, or None if the excerpt does not have a valid one."""
        return _header(self.text, self.column, self.is_whole_file)


def refusal(
    path: str, kind: Compression, content: bytes, reading: Reading, findings: Findings | None
) -> str:
    """Explain why a file cannot be counted as CSV, or return "" and note any skipped rows.

    ``content`` is the start of the decompressed file. Raises OSError or Damaged if more of the file
    is needed and cannot be read.
    """
    codec, _ = codec_of(content, reading.encoding)
    excerpt = _Excerpt(content, HEAD_BYTES, codec, reading)
    if reading.by_field and _JSON_ARRAY.match(excerpt.text):  # it might pass for a header
        return (
            "holds a JSON array. If it is an array of objects, convert it to JSON Lines with "
            "`jq -c '.[]' FILE > FILE.jsonl`."
        )

    if _needs_longer_excerpt(excerpt, kind):
        with open_content(path) as source:
            excerpt = _Excerpt(source.read(HEADER_BYTES), HEADER_BYTES, codec, reading)
    if _has_lines_above_json(excerpt):
        return f"has other lines above its first JSON object. {OTHER_LINES}"

    if problem := _header_problem(excerpt, reading):
        return problem
    if problem := _problem_in_excerpt(path, excerpt, reading):
        return problem

    if findings:
        _note_findings(path, kind, excerpt, findings)
    return ""


def _needs_longer_excerpt(excerpt: _Excerpt, kind: Compression) -> bool:
    """Return True if reading further may reveal the header, or the end of a compressed file."""
    if excerpt.is_whole_file:
        return False
    return excerpt.header is None or kind in DECOMPRESSORS


def _end_if_cheap(path: str, kind: Compression, excerpt: _Excerpt) -> bytes:
    """Return the end of a file as UTF-8, or b"" if that would require decompressing it."""
    if excerpt.is_whole_file:
        return excerpt.text.encode(errors="surrogateescape")
    if kind in DECOMPRESSORS:
        return b""
    return _end(path, excerpt.codec)


def _header_problem(excerpt: _Excerpt, reading: Reading) -> str:
    """Explain why it is unclear which column or header row is meant, or return ""."""
    header = excerpt.header
    if not header:  # parsing the file will show why
        return ""
    if reading.is_csv and not header.titles:  # pandas takes the first row, and the first column
        return ""

    if header.repeats_column and reading.by_field:
        return (
            f"has several columns named {header.column_name!r}. Give the columns different names, "
            "and choose one with --column."
        )
    try:
        csv_titles.reject_unclear_header(excerpt.text, header, reading.column)
    except BadRecord as error:
        return f"has an unclear header. {error}"
    return ""


def _problem_in_excerpt(path: str, excerpt: _Excerpt, reading: Reading) -> str:
    """Parse the first records of a file, and explain any problem."""
    begin = excerpt.text.encode(errors="surrogateescape")
    starts_with_header = excerpt.header and not excerpt.header.titles
    if starts_with_header and len(excerpt.content) > HEAD_BYTES:
        # Leave the other records to the workers.
        return _parsing_problem(path, begin[:HEAD_BYTES], reading, is_whole_file=False)
    return _parsing_problem(path, begin, reading, is_whole_file=excerpt.is_whole_file)


def _note_findings(path: str, kind: Compression, excerpt: _Excerpt, findings: Findings) -> None:
    """Note that a valid file has the column, and which of its rows are skipped."""
    header = excerpt.header
    if not header:
        return

    findings.has_column = True

    end = _end_if_cheap(path, kind, excerpt)
    if not end and kind in DECOMPRESSORS:
        end = _decompress_within_budget(path, excerpt.codec, findings)
    empty_rows = count_empty_rows(end, header.layout)
    if header.titles or empty_rows:
        findings.skipped[path] = SkippedRows(title_rows=header.titles, empty_rows=empty_rows)


def _has_lines_above_json(excerpt: _Excerpt) -> bool:
    """Return True if a file would be JSON Lines but for some comments or titles at the top."""
    if "{" not in excerpt.text:
        return False

    text = _text(excerpt.content, excerpt.codec)  # unlike excerpt.text, this has all its quotes
    first_object = _LATER_JSON_LINE.search(text)
    if not first_object or is_json_lines(text):
        return False

    text_above = text[: first_object.start()]
    lines_above = [line.strip() for line in text_above.splitlines() if line.strip()]

    # Check for comments first, because a comment that mentions the column passes for a CSV header.
    if all(COMMENT.match(line) for line in lines_above):
        return True
    if excerpt.header:  # the file really is CSV
        return False
    return len(lines_above) <= csv_titles.MOST_TITLES


def _parsing_problem(path: str, begin: bytes, reading: Reading, *, is_whole_file: bool) -> str:
    """Explain why a file cannot be counted as CSV, or return "" if it looks valid.

    This catches problems that would fail the job or skew its counts, such as a missing column or
    records with too many fields. ``begin`` is the start of the file, in UTF-8.
    ``is_whole_file`` means that nothing follows it.
    """
    begin = begin.removeprefix(codecs.BOM_UTF8)
    reader = ColumnReader(
        reading.column, quoting=reading.quoting, may_be_unquoted=unquoted_test(path, reading)
    )
    try:
        reader.feed(begin)
        if is_whole_file:
            reader.finish()
    except BadRecord as error:
        expected = "tweets" if reading.is_csv else "CSV or JSON Lines"
        return f"cannot be read as {expected}. {error}"

    if not reader.header:
        return ""

    text = begin.decode(errors="surrogateescape")
    if is_whole_file:
        text += "\n"  # the last record may have no line ending
    records = text[reader.header.size :]
    if reading.is_csv and _value_ends_in_return(reader.header, records):
        return (
            "has mixed line endings, so \\r would be counted as part of some words. "
            "Convert it with `dos2unix`."
        )
    return ""


def _value_ends_in_return(header: Header, records: str) -> bool:
    """Return True if the header ends in LF, but a CRLF follows the first record's value."""
    is_last_column = header.column == header.width - 1
    if header.layout.line_end != "\n" or not is_last_column:
        return False

    first_record = header.layout.record.match(records)
    return first_record is not None and first_record["text"].endswith("\r\n")


def look_for_table(path: str, content: bytes, codec: str, findings: Findings) -> None:
    """Record the file in ``findings`` if it is the first that seems to be JSON or CSV."""
    if findings.table or findings.json:
        return

    # To keep planning fast, only a few files are checked. Promising names get a higher limit.
    has_csv_name = ".csv" in path or ".tsv" in path
    has_json_name = "json" in path
    limit = 2 * SEARCHED_FILES if has_csv_name or has_json_name else SEARCHED_FILES
    if findings.searched >= limit:
        return
    findings.searched += 1

    text = _text(content, codec)
    if is_json_lines(text.lstrip().removeprefix("[")):  # an array of objects counts too
        findings.json = path
    elif _has_text_column(text, has_csv_name):
        findings.table = path
    elif not findings.other_table and _is_table(text, has_csv_name):
        findings.other_table = path


def _has_text_column(text: str, has_csv_name: bool) -> bool:
    """Return True if a file is CSV with a `text` column. We need less proof if its name agrees."""
    searched_lines = csv_titles.MOST_TITLES + 1 if has_csv_name else 1
    lines = text.lower().splitlines()[:searched_lines]
    if not any(COLUMN in names_in(line) for line in lines):
        return False
    return _starts_table(text, COLUMN, record_count=0 if has_csv_name else 1)


def _is_table(text: str, has_csv_name: bool) -> bool:
    """Return True if the first line looks like a header, and the file's name or records agree."""
    first_line = re.split("[\r\n]", text, maxsplit=1)[0]
    names = names_in(first_line)
    if not names[0]:  # pandas leaves the name of its index column empty
        names[0] = "index"

    if len(names) < 2 or not all(_NAME.fullmatch(name) for name in names):
        return False
    return _starts_table(text, names[-1], record_count=0 if has_csv_name else REGULAR_RECORDS)


def _starts_table(text: str, column: str, record_count: int) -> bool:
    """Return True if ``text`` starts with a table that has ``column`` and at least one more column.

    The first ``record_count`` records must have as many fields as the header.
    """
    header = _header(text, column, is_whole=True)
    if not header or header.width < 2:
        return False
    if record_count == 0:
        return True

    layout = header.layout
    if layout.padded:  # This could be prose, which has a space after each comma.
        return False

    position = header.size
    for _ in range(record_count):
        record = layout.record.match(text + layout.line_end, position)
        if not record or len(layout.fields(record["text"])) != header.width:
            return False
        position = record.end()
    return True


def _text(content: bytes, codec: str, quoting: str = "standard") -> str:
    """Decode part of a file. Quotes that are text are masked, as they are for the workers."""
    text = content.decode(codec or "utf-8", "replace").removeprefix("\ufeff")
    if quoting in csv_quoting.UNMASKED:
        return text
    return csv_quoting.mask(text.encode(), quoting).decode(errors="surrogateescape")


def _header(text: str, column: str, is_whole: bool) -> Header | None:
    with suppress(BadRecord):
        return csv_titles.find_header(text, column, is_whole)
    return None


def _end(path: str, codec: str) -> bytes:
    """Return the end of a file as UTF-8, including all of its trailing empty rows."""
    with storage.open_file(path) as file:
        size = file.seek(0, os.SEEK_END)
        length = HEAD_BYTES
        while True:
            start = max(0, size - length)
            start -= start % _CODE_UNIT_BYTES
            file.seek(start)
            text = _text(file.read(size - start), codec)

            has_content = bool(text.strip(f"{SEPARATORS} \r\n"))
            if has_content or start == 0:
                return text.encode()
            length *= 4


def _decompress_within_budget(path: str, codec: str, findings: Findings) -> bytes:
    """Return a compressed file's text as UTF-8.

    All files share a budget of UNPACKED_BYTES. If the file exceeds the remaining budget or is
    damaged, mark the file as unchecked and return b"".
    """
    budget = UNPACKED_BYTES - findings.unpacked
    if budget > 0:
        # Leave any damage for the workers to report.
        with suppress(Damaged), open_content(path) as source:
            content = source.read(budget)
            findings.unpacked += len(content)
            is_whole_file = len(content) < budget
            if is_whole_file:
                return _text(content, codec).encode()

    findings.unchecked.add(path)
    return b""
