"""Recount one column of a CSV file or one field of JSON Lines, for `verify`.

The csv module reads every record. This shares no code with the kernel's parser, or with the
workers' searches for the header and for record boundaries, and does not depend on the job's splits.
"""

from __future__ import annotations

import codecs
import csv
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from io import BufferedReader, StringIO
from itertools import accumulate, chain, islice, pairwise
from typing import TYPE_CHECKING, NamedTuple

from wc.verify import serial_json
from wc.verify.file_text import CHUNK, Part, codec_of

if TYPE_CHECKING:
    from _csv import Reader

#: The values that pandas reads as missing.
_MISSING = {
    "", "#N/A", "#N/A N/A", "#NA", "-1.#IND", "-1.#QNAN", "-NaN", "-nan", "1.#IND", "1.#QNAN",
    "<NA>", "N/A", "NA", "NULL", "NaN", "None", "n/a", "nan", "null",
}  # fmt: skip
_LONGEST_MISSING = max(len(value) for value in _MISSING)
#: How much of a file to search for the header.
HEADER_CHARACTERS = 1_000_000
SEPARATORS = ",;\t|"
#: The maximum number of title rows above the header.
TITLES = 20
#: A line with any kind of line ending, or a last line without one.
_LINE = re.compile(r"[^\r\n]*+(?:\r*+\n|\r+)|[^\r\n]+")
_BLANK_LINES = re.compile(r"(?:[ \t]*[\r\n])*")

#: What a backslash can escape, for each value of --quoting.
_ESCAPES = {"backslash": r'\\(["\\])', "spark": r'\\(["\\])', "escaped": r"(?s)\\(.)"}
_CONTROL_CHARACTERS = dict(zip("0abfnrtv", "\0\a\b\f\n\r\t\v", strict=True))

# Some characters that are special to the csv module are ordinary text in our files. We hide each
# one behind a mask, which is a surrogate and so cannot be part of any input.
_MASKS = {chr(code): chr(0xD900 + code) for code in range(128)}
_ESCAPE = "\ud800"  # replaces the backslash, so that offsets stay the same
_SPARK_ESCAPE = "\ud801"  # an escape in a quoted field, but a backslash in other fields
_AFTER_QUOTE = "\ud802"  # shows that a field was quoted, which the csv module does not report
_INDENT = "\ud803"  # starts a line that has leading spaces, because those are not padding
_END_OF_FILE = "\ud804"  # is a row of its own, unless a quote is still open
_NULL = _ESCAPE + _MASKS["N"]
_SPACES = " \t" + _MASKS["\n"]
_ANY_MASK = re.compile("[\ud800-\ud9ff]")
_HIDDEN_TEXT = {mask: character for character, mask in _MASKS.items()}


class _Dialect(NamedTuple):
    """How a CSV file is written, and where its records and the column to count are."""

    separator: str
    quoting: str
    #: Whether every separator is followed by a space.
    padded: bool = False
    line_end: str = "\n"
    #: The character offset of the first record.
    start: int = 0
    column: int = 0
    width: int = 0

    @property
    def newline(self) -> str:
        """The last character of the line ending."""
        return self.line_end[-1]

    def reader(self, lines: Iterable[str]) -> Reader:
        csv.field_size_limit(sys.maxsize)
        return csv.reader(
            lines,
            delimiter=self.separator,
            quoting=csv.QUOTE_NONE if self.quoting in ("none", "escaped") else csv.QUOTE_MINIMAL,
            skipinitialspace=self.padded,
        )


def tweets(texts: Iterable[str]) -> str:
    """Join some values with spaces, and replace the missing ones with "nan", like tweets-csv."""
    # Checking the length first saves hashing every long text.
    return " ".join(
        ["nan" if len(text) <= _LONGEST_MISSING and text in _MISSING else text for text in texts]
    )


def cut(disk: BufferedReader, whole: Part, size: int) -> Iterator[Part]:
    """Divide a UTF-8 file of CSV or JSON Lines into parts of roughly ``size`` bytes.

    We guess where records end by assuming that quotes come in pairs. A wrong guess cannot give
    wrong counts, because the first bad cut leaves a part that ends inside a quoted field. Reading
    that part raises ValueError, and the caller must then read the whole file instead.
    """
    begin = disk.read(HEADER_CHARACTERS).decode(errors="surrogateescape")
    is_json = serial_json.is_json(begin, has_titles=not whole.by_field)
    header_bytes = 0 if is_json else _header_bytes(begin, whole)
    if header_bytes is None:  # the file is not suitable for dividing
        yield whole
        return

    quoting = "none" if is_json else whole.quoting  # JSON has no line breaks inside its quotes
    part = whole
    disk.seek(header_bytes)
    for end in _likely_record_ends(disk, quoting, step=min(size, CHUNK)):
        if end - part.start < size:
            continue

        yield part._replace(end=end)
        part = whole._replace(start=end, header=header_bytes, encoding="")  # "" means UTF-8
        if is_json:  # There are no quotes to count, so let the search jump to the next cut.
            disk.seek(end + size)
    yield part


def _header_bytes(begin: str, whole: Part) -> int | None:
    """Return the offset of a CSV file's first record, or None if the file should not be cut."""
    masked = "".join(_without_escapes([begin], whole.quoting))
    dialect = _find_header(masked, whole)

    may_be_cut_off = dialect.start >= len(begin)
    if may_be_cut_off or dialect.line_end == "\r":  # we can only cut after a \n
        return None
    return len(begin[: dialect.start].encode(errors="surrogateescape"))


def _likely_record_ends(disk: BufferedReader, quoting: str, step: int) -> Iterator[int]:
    """Read on about ``step`` bytes at a time, and yield the offsets at which we could cut."""
    quotes = 0
    while lines := disk.read(step) + disk.readline():
        quotes += _count_quotes(lines, quoting)
        is_outside_quotes = quotes % 2 == 0
        has_more = bool(disk.peek())
        if is_outside_quotes and has_more and _can_end_part(lines):
            yield disk.tell()


def _count_quotes(data: bytes, quoting: str) -> int:
    """Count the quotes that open or close a field."""
    if quoting in ("none", "escaped"):
        return 0
    if quoting in _ESCAPES:
        data = re.sub(rb"\\.", b"", data)
    return len(data) - len(data.replace(b'"', b""))  # four times as fast as `count`


def _can_end_part(lines: bytes) -> bool:
    """Return False if the last line is an empty row, or if its line break may be escaped.

    Empty rows are skipped at the end of a part, but must only be skipped at the end of the file.
    """
    last_line_start = lines.rfind(b"\n", 0, -1) + 1
    content = lines[last_line_start:].strip(f"{SEPARATORS} \r\n".encode())
    return bool(content) and not content.endswith(b"\\")


def count_records(whole: Part, ranges: Mapping[tuple[int, int], int], errors: str) -> Counter[str]:
    """Count the words in selected byte ranges of a file, as tweets-csv does.

    `ranges` maps each (offset, length) to the number of times it should be counted. Raises
    ValueError if a range contains a partial record.
    """
    text, character_offsets = _decode_file(whole, ranges, errors)
    if serial_json.is_json(text, has_titles=True):
        records: _JsonRecords | _CsvRecords = _JsonRecords(text, whole.column)
    else:
        records = _CsvRecords(text, whole)

    counts: Counter[str] = Counter()
    for (offset, length), times in ranges.items():
        start = character_offsets[offset]
        end = character_offsets[offset + length]
        if start not in records.boundaries or end not in records.boundaries:
            raise ValueError(f"Bytes {offset} to {offset + length} contain a partial record.")

        if texts := records.values(start, end):
            for word in tweets(texts).split(" "):
                counts[word] += times
    return counts


def _decode_file(
    whole: Part, ranges: Iterable[tuple[int, int]], errors: str
) -> tuple[str, dict[int, int]]:
    """Return a file's text, and the character offset of both ends of each range of bytes."""
    with open(whole.path, "rb") as file:
        data = file.read()

    byte_offsets = {0, len(data)}
    for offset, length in ranges:
        byte_offsets.update((offset, offset + length))

    decoder = codecs.getincrementaldecoder(codec_of(data, whole.encoding))(errors)
    chunks = []
    character_offsets = {0: 0}
    for start, end in pairwise(sorted(byte_offsets)):
        chunk = decoder.decode(data[start:end], final=end == len(data))
        chunks.append(chunk)
        character_offsets[end] = character_offsets[start] + len(chunk)
    return "".join(chunks), character_offsets


class _JsonRecords:
    """The text of a JSON Lines file. Records start and end at the offsets in ``boundaries``."""

    def __init__(self, text: str, field: str) -> None:
        self._text = text
        self._field = field
        line_ends = (newline.end() for newline in re.finditer("\n", text))
        self.boundaries = {0, len(text), *line_ends}

    def values(self, start: int, end: int) -> list[str]:
        return list(serial_json.values(self._text[start:end].split("\n"), self._field))


class _CsvRecords:
    """The text of a CSV file. Records start and end at the offsets in ``boundaries``."""

    def __init__(self, text: str, whole: Part) -> None:
        self._text = "".join(_without_escapes([text], whole.quoting))
        self._dialect = _find_header(self._text[:HEADER_CHARACTERS], whole)

        start = self._dialect.start
        table = self._text[start:]
        line_lengths = (len(line) + 1 for line in table.split(self._dialect.newline))
        line_ends = list(accumulate(line_lengths, initial=start))  # by line number, from 1
        row_ends = (line_ends[number] for number, _ in _rows([table], self._dialect))
        self.boundaries = {start, len(text), *row_ends}

    def values(self, start: int, end: int) -> list[str]:
        return list(_column([self._text[start:end]], self._dialect))


def values(chunks: Iterable[str], part: Part) -> Iterator[list[str]]:
    """Yield the values of one or more records at a time. A missing value is "".

    Each chunk except the last must have at least CHUNK characters. Title rows, and empty rows
    at the end, are skipped. Raises ValueError if the file is malformed.
    """
    # Merge the first few chunks, so that the first one shows the format and the header.
    later_chunks = iter(chunks)
    chunks_to_merge = HEADER_CHARACTERS // CHUNK + 1
    begin = "".join(islice(later_chunks, chunks_to_merge))
    chunks = chain([begin], later_chunks)

    # With --column, an empty file is JSON Lines without records, rather than CSV without a header.
    is_empty_json = part.by_field and not begin.strip("\ufeff \t\r\n")
    if is_empty_json or serial_json.is_json(begin, has_titles=not part.by_field):
        blocks = (block.removesuffix("\n").split("\n") for block in _blocks(chunks, "\n"))
        return _in_batches(serial_json.values(chain.from_iterable(blocks), part.column))

    chunks = _without_escapes(chunks, part.quoting)
    begin = next(chunks)
    dialect = _find_header(begin, part)
    table = _without_empty_end(chain([begin[dialect.start :]], chunks), dialect)
    return _in_batches(_column(table, dialect))


def _in_batches(texts: Iterable[str]) -> Iterator[list[str]]:
    """Group values into lists of about CHUNK characters, which are faster to count."""
    batch = []
    size = 0
    for text in texts:
        batch.append(text)
        size += len(text) + 1
        if size >= CHUNK:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch


def _find_header(begin: str, part: Part) -> _Dialect:
    """Find the first row that names the column, or raise ValueError.

    A cell with the exact name wins. If the row has no such cell, case and spaces are ignored.
    """
    start = len(begin) - len(begin.removeprefix("\ufeff"))
    separators = SEPARATORS
    if separator_line := re.match(r'\ufeff?"?sep=([,;\t|])"?(\r*\n|\r)', begin):  # as in "sep=;"
        start = separator_line.end()
        separators = separator_line[1]

    for _ in range(TITLES + 1):
        if blank_lines := _BLANK_LINES.match(begin, start):
            start = blank_lines.end()
        readings = [
            _as_header(begin, _Dialect(separator, part.quoting, start=start))
            for separator in separators
        ]

        for simplify in (str, lambda name: name.strip().lower()):
            wanted = simplify(part.column)
            for cells, dialect in readings:
                names = [simplify(cell) for cell in cells]
                if names.count(wanted) > 1 and part.column not in cells:
                    raise ValueError(f"Several columns are named {part.column!r}.")
                if wanted in names:
                    return dialect._replace(column=names.index(wanted))
        start = max(dialect.start for _, dialect in readings)  # this row is a title

    raise ValueError(
        f"The header has no {part.column!r} column. The file starts with {begin[:200]!r}."
    )


def _as_header(begin: str, dialect: _Dialect) -> tuple[list[str], _Dialect]:
    """Return the names in the row at ``dialect.start``, and the dialect of the rows below it."""
    rows = dialect.reader(line[0] for line in _LINE.finditer(begin, dialect.start))
    names = next(rows, [])
    is_padded = len(names) > 1 and all(name.startswith(" ") for name in names[1:])
    if is_padded and not dialect.padded:
        return _as_header(begin, dialect._replace(padded=True))

    lines = islice(_LINE.finditer(begin, dialect.start), rows.line_num)
    row = "".join(line[0] for line in lines)
    line_end = next((end for end in ("\r\n", "\r") if row.endswith(end)), "\n")
    dialect = dialect._replace(line_end=line_end, start=dialect.start + len(row), width=len(names))

    if dialect.quoting == "escaped" and len(names) == 1:
        # This is TSV with one column, so its commas are text although they are not escaped.
        dialect = dialect._replace(separator="\t")
    return [_unmasked(name) for name in names], dialect


def _column(chunks: Iterable[str], dialect: _Dialect) -> Iterator[str]:
    """Yield the column's value in each record. Raises ValueError if a record is malformed."""
    column = dialect.column
    width = dialect.width
    for _, fields in _rows(chunks, dialect):
        if len(fields) > width:
            raise ValueError(
                f"The record {fields!r:.200} has {len(fields)} fields, but the header has only "
                f"{width}."
            )
        value = fields[column] if column < len(fields) else ""
        yield value if value.isascii() else _unmasked(value)  # no mask is ASCII


def _rows(chunks: Iterable[str], dialect: _Dialect) -> Iterator[tuple[int, list[str]]]:
    """Yield (number of the row's last line, fields) for every row that is not blank."""
    blocks = (_as_lines(block, dialect) for block in _blocks(chunks, dialect.newline))
    rows = dialect.reader(chain(chain.from_iterable(blocks), ["\n", _END_OF_FILE]))
    for fields in rows:
        if fields == [_END_OF_FILE]:
            return
        if len(fields) > 1 or not _is_blank(fields):
            yield rows.line_num, fields
    raise ValueError("The file ends inside a quoted field.")


def _is_blank(fields: list[str]) -> bool:
    """Return True for an empty line or a line of spaces, but not for a quoted field of spaces."""
    if not fields:
        return True
    return fields[0].rstrip(_SPACES) == _INDENT


def _as_lines(block: str, dialect: _Dialect) -> Iterable[str]:
    """Split a block into lines, masking what the csv module would otherwise drop."""
    newline = dialect.newline
    if dialect.line_end == "\r\n":
        block = re.sub(r"\r(?<!\r\r)\r*+(?=[^\n])", lambda run: _MASKS["\r"] * len(run[0]), block)
    else:
        other_newline = "\r" if newline == "\n" else "\n"
        block = block.replace(other_newline, _MASKS[other_newline])

    block = newline + block
    spaces = _SPACES.replace(dialect.separator, "")
    block = re.sub(f"{newline}(?=[{spaces}])", newline + _INDENT, block)

    if dialect.quoting == "spark":
        block = re.sub('"(?!")', f'"{_AFTER_QUOTE}', block)
    return StringIO(block[1:], newline=newline)


def _without_empty_end(chunks: Iterable[str], dialect: _Dialect) -> Iterator[str]:
    """Leave out the last lines of a table if they only have separators and whitespace."""
    held_back: list[str] = []  # the separators and whitespace since the last content
    has_content = False
    for chunk in chunks:
        content = chunk.rstrip(dialect.separator + " \t\r\n")
        if content:
            yield from held_back
            yield content
            held_back = []
            has_content = True
        held_back.append(chunk[len(content) :])

    if has_content:
        rest_of_last_record, _, _ = "".join(held_back).partition(dialect.newline)
        yield rest_of_last_record


def _without_escapes(chunks: Iterable[str], quoting: str) -> Iterator[str]:
    """Mask the characters that a backslash escapes, without changing any offsets."""
    if quoting not in _ESCAPES:
        yield from chunks
        return

    def mask(escape: re.Match[str]) -> str:
        character = _CONTROL_CHARACTERS.get(escape[1], escape[1])
        backslash = _SPARK_ESCAPE if quoting == "spark" and character == "\\" else _ESCAPE
        return backslash + _MASKS.get(character, character)

    held_back = ""  # a backslash at the end of a chunk, which may escape the start of the next
    for chunk in chunks:
        text = re.sub(_ESCAPES[quoting], mask, held_back + chunk)
        held_back = "\\" if text.endswith("\\") else ""
        yield text.removesuffix(held_back)
    yield held_back


def _unmasked(text: str) -> str:
    """Replace the masks in a value with the text that they stand for."""
    if text == _NULL:
        return ""
    if _SPARK_ESCAPE in text and not text.lstrip('"').startswith(_AFTER_QUOTE):
        text = text.replace(_SPARK_ESCAPE, "\\")
    return _ANY_MASK.sub(lambda mask: _HIDDEN_TEXT.get(mask[0], ""), text)


def _blocks(chunks: Iterable[str], newline: str) -> Iterator[str]:
    """Yield the same text as ``chunks``, but only ever break it after ``newline``."""
    pending: list[str] = []  # the text since the last block
    for chunk in chunks:
        end = chunk.rfind(newline) + 1
        if end:
            block = "".join([*pending, chunk[:end]])
            pending = []
            yield block
        pending.append(chunk[end:])
    yield "".join(pending)
