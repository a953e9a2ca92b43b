"""Recount one column of a CSV file or one field of JSON Lines, for `verify`.

This shares no code with the workers' parser or their searches for the header and for record
boundaries. It does not depend on how the job divided the file either.
"""

import codecs
import csv
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum, auto
from functools import lru_cache
from io import BufferedReader
from itertools import accumulate, chain, islice, pairwise
from operator import itemgetter
from typing import NamedTuple

from wc.verify import serial_json
from wc.verify.file_text import CHUNK, Part, codec_of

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
#: The values of --quoting with which a backslash can be an escape.
_ESCAPING_STYLES = ("backslash", "spark", "escaped")

# Unlike pandas, the csv module ends a record at both \r and \n, and can skip spaces at the start of
# a line. Where these are ordinary text, they are replaced by surrogates, which no input contains.
_CR = "\ud800"
_LF = "\ud801"
_SPACE = "\ud802"
# The same goes for the quotes and backslashes that --quoting makes ordinary text.
_QUOTE = "\ud803"
_ESCAPE = "\ud804"
# With --quoting spark, an escape only applies if a mark shows that its field was quoted.
_SPARK_ESCAPE = "\ud805"
_AFTER_QUOTE = "\ud806"
_HAS_QUOTED_TEXT = re.compile(f'("+|{_AFTER_QUOTE}[^{_AFTER_QUOTE}]+){_AFTER_QUOTE}')
# An ASCII character after an escape becomes a surrogate too, by adding this to its code point.
_SHIFT = 0xD900

#: The text that each mask stands for. All other masks stand for nothing.
_MASKS = {_CR: "\r", _LF: "\n", _SPACE: " ", _QUOTE: '"'}
_MASKS |= {chr(_SHIFT + code): chr(code) for code in range(128)}
_MASKS |= {
    chr(_SHIFT + ord(letter)): codecs.decode(f"\\{letter}", "unicode_escape")
    for letter in "0abfnrtv"
}
_MASK = re.compile("[\ud800-\ud9ff]")
#: The masked form of \N.
_NULL = _ESCAPE + chr(_SHIFT + ord("N"))

#: A line with any kind of line ending, or a last line without one.
_LINE = re.compile(r"[^\r\n]*+(?:\r*+\n|\r+)|[^\r\n]+")
#: A whole run of \r that is not part of a CRLF.
_STRAY_RETURNS = re.compile(r"\r(?<!\r\r)\r*+(?=[^\n])")


class _Dialect(NamedTuple):
    """A file's CSV dialect and the position of the column to count.

    ``start`` is the character offset of the header. ``padded`` is True if every separator is
    followed by a space, and ``marks_quotes`` is True for --quoting spark.
    """

    separator: str = ","
    line_end: str = "\n"
    padded: bool = False
    start: int = 0
    column: int = 0
    width: int = 0
    marks_quotes: bool = False

    @property
    def newline(self) -> str:
        """The last character of the line ending."""
        return self.line_end[-1]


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
    masked = next(_masked([begin], whole.quoting))
    dialect = _dialect(masked, whole.column, whole.quoting)
    header_end = next(_ends(masked, dialect))

    may_be_cut_off = header_end >= len(masked)
    if may_be_cut_off or dialect.line_end == "\r":  # we can only cut after a \n
        return None
    return len(begin[:header_end].encode(errors="surrogateescape"))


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
    if quoting in _ESCAPING_STYLES:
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
        return next(serial_json.values([self._text[start:end]], self._field), [])


class _CsvRecords:
    """The text of a CSV file. Records start and end at the offsets in ``boundaries``."""

    def __init__(self, text: str, whole: Part) -> None:
        self._text = "".join(_masked([text], whole.quoting))
        self._dialect = _dialect(self._text[:HEADER_CHARACTERS], whole.column, whole.quoting)
        self.boundaries = {len(self._text), *_ends(self._text, self._dialect)}

    def values(self, start: int, end: int) -> list[str]:
        rows = _rows([self._text[start:end]], self._dialect)
        return [_value(fields, self._dialect) for _, fields in rows]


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
        yield from serial_json.values(_blocks(chunks, "\n"), part.column)
    else:
        yield from _csv_values(chunks, part)


def _csv_values(chunks: Iterator[str], part: Part) -> Iterator[list[str]]:
    """Yield non-empty lists of the column's values. The first chunk must include the header."""
    masked_chunks = _masked(chunks, part.quoting)
    begin = next(masked_chunks)
    dialect = _dialect(begin, part.column, part.quoting)

    # The table starts with the header, below any titles.
    table = _without_empty_end(chain([begin[dialect.start :]], masked_chunks), dialect)

    batches = _column(table, dialect, is_masked=part.quoting not in ("standard", "pandas"))
    non_empty_batches = filter(None, batches)

    # The header is read like any other row, so the very first value is the column's name.
    _column_name, *first_values = next(non_empty_batches)
    if first_values:
        yield first_values
    yield from non_empty_batches


def _column(chunks: Iterator[str], dialect: _Dialect, *, is_masked: bool) -> Iterator[list[str]]:
    """Yield the column's values.

    Simple records are read with a regular expression, which is several times as fast as the csv
    module. The csv module takes over at the first unusual record, such as one with missing fields.
    """
    unread = ""
    needs_csv_module = dialect.width <= 1 or dialect.padded or dialect.marks_quotes
    if not needs_csv_module:
        reader = _RegularReader(dialect)
        for chunk in chunks:
            texts, unread = reader.read(unread + chunk)
            yield [_unmasked(text) for text in texts] if is_masked else texts
            if len(unread) >= CHUNK:  # the reader seems to be stuck at an unusual record
                break

    for _, fields in _rows(chain([unread], chunks), dialect):
        yield [_value(fields, dialect)]


class _RegularReader:
    """Reads records that have all of their fields, and no text after a closing quote."""

    def __init__(self, dialect: _Dialect) -> None:
        self._dialect = dialect
        self._is_careful = False

    def read(self, text: str) -> tuple[list[str], str]:
        """Return the values of the regular records at the start of ``text``, and the remainder."""
        # Each row is (quoted value, unquoted value, unread text), and at most one of them is set.
        # Only the last row can have unread text, in which case that row is not a record.
        pattern = _record(self._dialect, self._is_careful)
        rows = pattern.findall(text)
        unread = ""
        if rows:
            _, _, unread = rows[-1]
        if unread:
            rows.pop()

        # The fast pattern can mistake two lines for one record. If so, switch to the careful one.
        if not self._is_careful and self._overran_a_line(text, rows, unread):
            self._is_careful = True
            return self.read(text)
        return [unquoted or quoted.replace('""', '"') for quoted, unquoted, _ in rows], unread

    def _overran_a_line(self, text: str, rows: list[tuple[str, str, str]], unread: str) -> bool:
        """Return True unless every line break ends a row, is quoted in our column or is unread."""
        newline = self._dialect.newline
        quoted_text = "".join(map(itemgetter(0), rows))
        explained = len(rows) + quoted_text.count(newline) + unread.count(newline)
        return explained != text.count(newline)


@lru_cache
def _record(dialect: _Dialect, is_careful: bool) -> re.Pattern[str]:
    """Return a pattern that matches a record with all of its fields, or else all remaining text.

    Its three groups are the column's quoted text, its unquoted text and that remaining text.

    With ``is_careful``, every unquoted field stops at a line break. Without it, only the last field
    does. That is twice as fast, but the other fields can wrongly run into the next line.
    """
    separator = re.escape(dialect.separator)
    fields = []
    for index in range(dialect.width):
        is_last = index == dialect.width - 1
        excluded = rf"{separator}\r\n" if is_careful or is_last else separator
        fields.append(_field(excluded, capture=index == dialect.column))

    record = separator.join(fields) + dialect.line_end
    return re.compile(f"{record}|(.+)", re.DOTALL)


def _field(excluded: str, *, capture: bool) -> str:
    """Return the pattern for a field that is either quoted, or has no ``excluded`` characters."""
    quoted = '[^"]*+(?:""[^"]*+)*'
    unquoted = f"[^{excluded}]*+"
    if capture:
        return f'(?>"({quoted})"|(?!")({unquoted}))'
    return f'(?>"{quoted}"|(?!"){unquoted})'


def _without_empty_end(chunks: Iterable[str], dialect: _Dialect) -> Iterator[str]:
    """Leave out the last lines of a file if they only have separators and whitespace."""
    held_back: list[str] = []  # the separators and whitespace since the last content
    for chunk in chunks:
        content = chunk.rstrip(dialect.separator + " \t\r\n")
        if content:
            yield from held_back
            yield content
            held_back = []
        held_back.append(chunk[len(content) :])

    rest_of_last_record, _, _ = "".join(held_back).partition(dialect.newline)
    yield rest_of_last_record


def _masked(chunks: Iterable[str], quoting: str) -> Iterator[str]:
    """Hide the special characters that are ordinary text, without changing any offsets."""
    held_back = ""  # a backslash at the end of a chunk, which may escape the start of the next
    for chunk in chunks:
        text = chunk.replace('"', _QUOTE) if quoting in ("none", "escaped") else chunk
        if quoting in _ESCAPING_STYLES:
            text, held_back = _mask_escapes(held_back + text, quoting)
        yield text
    yield held_back


def _mask_escapes(text: str, quoting: str) -> tuple[str, str]:
    """Return the text with its escapes masked, and separately, an unfinished escape at its end."""
    escape = r"(?s)\\(.|\Z)" if quoting == "escaped" else r'\\(["\\]|\Z)'
    # The escaped characters land at the odd indexes. An unfinished escape has an empty one.
    pieces = re.split(escape, text)
    escaped_characters = pieces[1::2]

    unfinished = "\\" if escaped_characters[-1:] == [""] else ""
    pieces[1::2] = [_mask_escape(character, quoting) for character in escaped_characters]
    return "".join(pieces), unfinished


def _mask_escape(character: str, quoting: str) -> str:
    """Return the mask for a backslash and the character that follows it, if there is one."""
    if not character:
        return ""
    if quoting == "spark" and character == "\\":
        return _SPARK_ESCAPE + character
    if character.isascii():
        return _ESCAPE + chr(_SHIFT + ord(character))
    return _ESCAPE + character


def _value(fields: list[str], dialect: _Dialect) -> str:
    """Return the column's value in a record. Raises ValueError if it has too many fields."""
    if len(fields) > dialect.width:
        raise ValueError(
            f"The record {fields!r:.200} has {len(fields)} fields, but the header has only "
            f"{dialect.width}."
        )
    return _unmasked(fields[dialect.column]) if dialect.column < len(fields) else ""


def _unmasked(text: str) -> str:
    """Replace the masks in a value with the text that they stand for."""
    if text.isascii():  # all masks are surrogates
        return text
    if text == _NULL:
        return ""

    if _SPARK_ESCAPE in text and not _HAS_QUOTED_TEXT.match(text):
        text = text.replace(_SPARK_ESCAPE, "\\")  # outside quotes, Spark has no escapes
    return _MASK.sub(lambda mask: _MASKS.get(mask[0], ""), text)


def _dialect(begin: str, column: str, quoting: str) -> _Dialect:
    """Find the header at the start of a file. Raises ValueError if ``column`` is missing."""
    csv.field_size_limit(sys.maxsize)
    text = begin.removeprefix("\ufeff")
    mark_length = len(begin) - len(text)
    dialect = _detect(text, column)
    if quoting == "escaped" and dialect.width == 1:
        # This is TSV with one column, so its commas are text although they are not escaped.
        dialect = dialect._replace(separator="\t")
    return dialect._replace(start=mark_length + dialect.start, marks_quotes=quoting == "spark")


def _detect(begin: str, column: str) -> _Dialect:
    """Detect the dialect from the start of a file. Raises ValueError if ``column`` is missing."""
    start = 0
    separators = SEPARATORS
    if separator_line := re.match(r'"?sep=([,;\t|])"?(\r*\n|\r)', begin):  # as in "sep=;"
        start = separator_line.end()
        separators = separator_line[1]

    for _ in range(TITLES + 1):
        start = _skip_blank_lines(begin, start)
        if dialect := _as_header(begin, start, separators, column):
            return dialect
        start = _end_of_title(begin, start)
    raise ValueError(f"The header has no {column!r} column. The file starts with {begin[:200]!r}.")


def _skip_blank_lines(text: str, start: int) -> int:
    for line in _LINE.finditer(text, start):
        if line.group().strip(" \t\r\n"):
            break
        start = line.end()
    return start


def _as_header(begin: str, start: int, separators: str, column: str) -> _Dialect | None:
    """Return the dialect of the row at offset ``start``, or None if it does not name the column.

    Each separator is tried in turn, and a cell with the exact name wins. If there is no such cell,
    we ignore case and spaces, and use the first separator that gives a match. Several matches are
    ambiguous, so they give None.
    """
    wanted = column.strip().lower()
    similar: list[_Dialect] = []
    for separator in separators:
        names, dialect = _read_names(begin, start, separator)
        if column in names:
            return dialect._replace(column=names.index(column))

        if not similar:
            indexes = [index for index, name in enumerate(names) if name.strip().lower() == wanted]
            similar = [dialect._replace(column=index) for index in indexes]
    return similar[0] if len(similar) == 1 else None


def _read_names(begin: str, start: int, separator: str) -> tuple[list[str], _Dialect]:
    """Read the row at offset ``start`` as a header, and return its names and dialect."""
    names, line_end = _read_row(begin, start, separator, skip_spaces=False)

    padded = len(names) > 1 and all(name.startswith(" ") for name in names[1:])
    if padded:  # Only spaces after a separator are padding, so the first name stays as it is.
        unpadded_names, line_end = _read_row(begin, start, separator, skip_spaces=True)
        names[1:] = unpadded_names[1:]

    dialect = _Dialect(separator, line_end, padded, start, width=len(names))
    return [_unmasked(name) for name in names], dialect


def _read_row(text: str, start: int, separator: str, *, skip_spaces: bool) -> tuple[list[str], str]:
    """Return the fields and the line ending of the row at offset ``start``."""
    last_line = ""

    def lines() -> Iterator[str]:
        nonlocal last_line
        for match in _LINE.finditer(text, start):
            last_line = match.group()
            yield last_line

    fields = next(csv.reader(lines(), delimiter=separator, skipinitialspace=skip_spaces), [])

    for line_end in ("\r\n", "\r"):
        if last_line.endswith(line_end):
            return fields, line_end
    return fields, "\n"


class _Place(Enum):
    """Where a scan of a title row is, which determines what a quote or a space means."""

    #: At the start of the row, or just after a closing quote.
    BEFORE_TEXT = auto()
    #: After a separator, where spaces are padding.
    AFTER_SEPARATOR = auto()
    IN_QUOTES = auto()
    #: In text without quotes, where a quote is an ordinary character.
    IN_TEXT = auto()


def _end_of_title(begin: str, start: int) -> int:
    """Return the offset of a title row's line ending. The row may use any separator."""
    place = _Place.BEFORE_TEXT
    for offset in range(start, len(begin)):
        character = begin[offset]
        if character in "\r\n" and place is not _Place.IN_QUOTES:
            return offset
        place = _place_after(character, place)
    return len(begin)


def _place_after(character: str, place: _Place) -> _Place:
    """Return the next state of the scanner that tracks whether a title row is inside quotes."""
    if place is _Place.IN_QUOTES:
        return _Place.BEFORE_TEXT if character == '"' else _Place.IN_QUOTES
    if character == '"' and place is not _Place.IN_TEXT:  # a quote within text opens nothing
        return _Place.IN_QUOTES

    is_padding = character == " " and place is _Place.AFTER_SEPARATOR
    if character in SEPARATORS or is_padding:
        return _Place.AFTER_SEPARATOR
    return _Place.IN_TEXT


def _rows(chunks: Iterable[str], dialect: _Dialect) -> Iterator[tuple[int, list[str]]]:
    """Yield (number of the row's last line, fields) for every row that is not blank."""
    whitespace = f" \t{_LF}{_SPACE}".replace(dialect.separator, "")
    lines = _Lines(chunks, dialect)
    rows = csv.reader(lines, delimiter=dialect.separator, skipinitialspace=dialect.padded)

    for fields in rows:
        # The csv module only asks for a line beyond the last if it is still looking for a quote.
        if lines.is_exhausted:
            raise ValueError("The file ends inside a quoted field.")

        if len(fields) <= 1:
            # A line of spaces is blank, but a quoted field of spaces is a record. The csv module
            # returns the same fields for both, so look at the original line.
            line = lines.block[rows.line_num - lines.first_number]
            is_blank = not line.rstrip("\r\n").lstrip(whitespace)
            if is_blank:
                continue
        yield rows.line_num, fields


class _Lines:
    """Prepares lines for the csv module, a block at a time, and remembers the current block."""

    def __init__(self, chunks: Iterable[str], dialect: _Dialect) -> None:
        self._chunks = chunks
        self._dialect = dialect
        self.block: list[str] = []
        self.first_number = 1  # the line number at which the block starts
        self.is_exhausted = False

    def __iter__(self) -> Iterator[str]:
        return chain.from_iterable(self._read_blocks())

    def _read_blocks(self) -> Iterator[list[str]]:
        newline = self._dialect.newline
        for block in _blocks(self._chunks, newline):
            text = _masked_for_csv_module(block, self._dialect)
            self.first_number += len(self.block)
            self.block = [line + newline for line in text.split(newline)]
            yield self.block
        self.is_exhausted = True


def _masked_for_csv_module(text: str, dialect: _Dialect) -> str:
    """Hide the line breaks and spaces that are text, because the csv module would drop them."""
    if dialect.line_end == "\r\n":
        text = _STRAY_RETURNS.sub(lambda run: run.group().replace("\r", _CR), text)
    elif dialect.line_end == "\n":
        text = text.replace("\r", _CR)
    else:
        text = text.replace("\n", _LF)

    if dialect.padded:  # A space at the start of a line is not padding.
        text = text.replace(dialect.newline + " ", dialect.newline + _SPACE)
        if text.startswith(" "):
            text = _SPACE + text[1:]

    if dialect.marks_quotes:  # The mark survives parsing, and shows that a field was quoted.
        text = re.sub('"(?!")', f'"{_AFTER_QUOTE}', text)
    return text


def _ends(text: str, dialect: _Dialect) -> Iterator[int]:
    """Yield the end offset of every row in a file, starting with the header."""
    table = text[dialect.start :]
    line_lengths = (len(line) + 1 for line in table.split(dialect.newline))
    line_ends = list(accumulate(line_lengths, initial=dialect.start))  # by line number, from 1
    return (line_ends[line_number] for line_number, _ in _rows([table], dialect))


def _blocks(chunks: Iterable[str], newline: str) -> Iterator[str]:
    """Yield blocks of whole lines, each without its last ``newline`` character."""
    pending: list[str] = []  # the text since the last block
    for chunk in chunks:
        lines, has_newline, unfinished_line = chunk.rpartition(newline)
        if has_newline:
            pending.append(lines)
            yield _take_all(pending)
        pending.append(unfinished_line)
    yield _take_all(pending)


def _take_all(pieces: list[str]) -> str:
    """Join some pieces and empty their list, so that a long line is not in memory twice."""
    text = "".join(pieces)
    pieces.clear()
    return text
