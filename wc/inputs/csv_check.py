"""Examine both ends of a CSV file during planning, and spot CSV and JSON among plain text."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from itertools import takewhile
from typing import NamedTuple

from wc.inputs import storage
from wc.inputs.csv_reader import unquoted_test
from wc.inputs.decompress import DECOMPRESSORS, Damaged
from wc.inputs.encodings import HEAD_BYTES, MARK_BYTES, codec_of, open_content
from wc.jobs.input_findings import Findings, SkippedRows
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import Compression
from wc.text import csv_header, csv_quoting, csv_titles
from wc.text.csv_empty_rows import count_empty_rows
from wc.text.csv_header import COLUMN, MOST_TITLES, SEPARATORS, BadRecord, Header, Layout
from wc.text.json_field import is_json_lines
from wc.text.tweets_csv import ColumnReader

#: Enough to find a header below title rows, in any encoding.
HEADER_BYTES = 4 * csv_header.SEARCHED + MARK_BYTES
#: To keep planning fast, only this many files are checked for CSV and JSON, plus as many again
#: whose names suggest one of those formats.
SEARCHED_FILES = 50
#: Reaching the end of a compressed file takes as long as counting it, so planning decompresses only
#: this many bytes in all to look for empty rows.
UNPACKED_BYTES = 32 << 20
#: A file without a CSV extension looks like CSV if its header and this many records are alike.
REGULAR_RECORDS = 3

#: A plausible name for a column: a few words that do not start with a digit.
_NAME = re.compile(
    r"[^\W\d][\w.()/%#?:-]*+"  # the first word
    r"(?: [\w.()/%#?:-]++){0,3}"  # up to three more
)
#: The start of a JSON array of objects, arrays or strings.
_JSON_ARRAY = re.compile(r'\s*\[\s*[\[{"]')
#: A line that starts a JSON object.
_JSON_LINE = re.compile(r'\{ *"')
#: The size of a UTF-32 code unit, which is a multiple of that of every other encoding.
_CODE_UNIT_BYTES = 4


class _Excerpt(NamedTuple):
    """The start of a CSV file, and its header if that is complete."""

    text: str
    header: Header | None
    is_whole_file: bool


def refusal(
    path: str, kind: Compression, content: bytes, reading: Reading, findings: Findings | None
) -> str:
    """Explain why a file cannot be counted as CSV, or return "" and note any skipped rows.

    ``content`` is the start of the decompressed file. Raises OSError or Damaged if more of the file
    is needed and cannot be read.
    """
    codec, _ = codec_of(content, reading.encoding)
    text = _text(content, codec)
    if reading.by_field and _JSON_ARRAY.match(text):  # it might pass for a header
        return (
            "holds a JSON array. If it is an array of objects, convert it to JSON Lines with "
            "`jq -c '.[]' FILE > FILE.jsonl`."
        )
    if _has_lines_above_json(text, reading.column):
        return f"has other lines above its first JSON object. {csv_header.OTHER_LINES}"

    try:
        excerpt = _excerpt(content, HEAD_BYTES, codec, reading)
        if _needs_longer_excerpt(excerpt, kind, reading.column):
            with open_content(path) as source:
                excerpt = _excerpt(source.read(HEADER_BYTES), HEADER_BYTES, codec, reading)
        if problem := _header_problem(excerpt, reading):
            return problem
        _check_first_records(path, excerpt, reading)
    except BadRecord as error:
        expected = "tweets" if reading.is_csv else "CSV or JSON Lines"
        return f"cannot be read as {expected}. {error}"

    if findings and excerpt.header:
        findings.has_column = True
        end = _end(path, kind, codec, excerpt, findings)
        titles = excerpt.header.titles
        empty_rows = count_empty_rows(end, excerpt.header.layout)
        if titles or empty_rows:
            findings.skipped[path] = SkippedRows(title_rows=titles, empty_rows=empty_rows)
    return ""


def _excerpt(content: bytes, limit: int, codec: str, reading: Reading) -> _Excerpt:
    """Find the header in the result of reading up to ``limit`` bytes. May raise BadRecord."""
    masked = csv_quoting.mask(_text(content, codec).encode(), reading.quoting)
    text = masked.decode(errors="surrogateescape")
    is_whole_file = len(content) < limit
    return _Excerpt(
        text, csv_header.find_header(text, reading.column, is_whole_file), is_whole_file
    )


def _needs_longer_excerpt(excerpt: _Excerpt, kind: Compression, column: str) -> bool:
    """Return True if reading further may reveal the header, or the end of a compressed file."""
    text, header, is_whole_file = excerpt
    if is_whole_file:
        return False
    if header is None or kind in DECOMPRESSORS:
        return True
    has_few_lines = text.count(header.layout.newline, header.size) <= MOST_TITLES
    return has_few_lines and (header.titles > 0 or not csv_titles.is_plain(header, column))


def _header_problem(excerpt: _Excerpt, reading: Reading) -> str:
    """Explain why the header cannot be used, or return "". Raises BadRecord if it is in doubt."""
    header = excerpt.header
    if not header:
        return ""

    text = excerpt.text + "\n" if excerpt.is_whole_file else excerpt.text
    csv_titles.check_header(text, header, reading.column, like_pandas=reading.is_csv)

    names = [name.strip() for name in header.names]
    if reading.by_field and names.count(names[header.column]) > 1:  # pandas takes the first
        return (
            f"has several columns named {header.column_name!r}. Give the columns different names, "
            "and choose one with --column."
        )

    if reading.is_csv and header.layout.line_end == "\n" and header.column == header.width - 1:
        first_records = csv_header.read_rows(text, header.size, header.layout, count=1)
        if any(record.layout.line_end == "\r\n" for record in first_records):
            return (
                "has mixed line endings, so \\r would be counted as part of some words. "
                "Convert it with `dos2unix`."
            )
    return ""


def _check_first_records(path: str, excerpt: _Excerpt, reading: Reading) -> None:
    """Raise BadRecord if one of the first records would fail the job. Workers check the others."""
    text, header, is_whole_file = excerpt
    if not header and not is_whole_file:
        return

    begin = text[: header.size + HEAD_BYTES] if header else text
    is_excerpt = not is_whole_file or len(begin) < len(text)
    reader = ColumnReader(
        reading.column, quoting=reading.quoting, may_be_unquoted=unquoted_test(path, reading)
    )
    list(reader.read([begin.encode(errors="surrogateescape")], is_excerpt=is_excerpt))


def _has_lines_above_json(text: str, column: str) -> bool:
    """Return True if a file would be JSON Lines but for some comments or titles at the top."""
    if "{" not in text or is_json_lines(text):
        return False

    lines = [line.strip() for line in text.splitlines() if line.strip()][: MOST_TITLES + 1]
    lines_above = list(takewhile(lambda line: not _JSON_LINE.match(line), lines))
    if len(lines_above) in (0, len(lines)):
        return False

    # Check for comments first, because a comment that mentions the column passes for a CSV header.
    are_comments = all(csv_header.COMMENT.match(line) for line in lines_above)
    return are_comments or _header(text, column) is None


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
    elif has_csv_name and (header := _header(text, COLUMN)) and header.width > 1:
        findings.table = path
    elif header := _table_header(text, record_count=0 if has_csv_name else REGULAR_RECORDS):
        if csv_header.matching_columns(header, COLUMN):
            findings.table = path
        elif not findings.other_table:
            findings.other_table = path


def _table_header(text: str, record_count: int) -> Header | None:
    """Return the first row if it looks like a header, and the first records are just as wide."""
    for separator in SEPARATORS:
        rows = csv_header.read_rows(text + "\n", 0, Layout(separator, "\n"), 1 + record_count)
        if len(rows) <= min(record_count, 1):
            continue

        header = rows[0]
        first_name, *names = header.names
        names.append(first_name or "index")  # pandas leaves the name of its index column empty
        has_names = len(names) > 1 and all(_NAME.fullmatch(name) for name in names)
        if has_names and all(row.width == header.width for row in rows):
            return header
    return None


def _text(content: bytes, codec: str) -> str:
    return content.decode(codec or "utf-8", "replace").lstrip("\ufeff")


def _header(text: str, column: str) -> Header | None:
    with suppress(BadRecord):
        return csv_header.find_header(text, column, final=True)
    return None


def _end(path: str, kind: Compression, codec: str, excerpt: _Excerpt, findings: Findings) -> bytes:
    """Return the end of a file as UTF-8, including all of its trailing empty rows."""
    if excerpt.is_whole_file:
        return excerpt.text.encode(errors="surrogateescape")
    if kind in DECOMPRESSORS:
        return _decompress_within_budget(path, codec, findings)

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
