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
from functools import lru_cache
from io import BufferedReader
from itertools import accumulate, chain, islice, pairwise
from operator import itemgetter
from typing import NamedTuple

from wc.verify import serial_json
from wc.verify.file_text import CHUNK, Part, codec_of

_MISSING = """|#N/A|#N/A N/A|#NA|-1.#IND|-1.#QNAN|-NaN|-nan|1.#IND|1.#QNAN|<NA>|N/A|NA|NULL|NaN|None
|n/a|nan|null"""
_NA = set(_MISSING.replace("\n", "").split("|"))
#: How much of a file to search for the header.
HEADER_CHARACTERS = 1_000_000
# Unlike pandas, the csv module ends a record at both \r and \n, and can skip spaces at the start of
# a line. Where these are ordinary text, they are replaced by surrogates, which no input contains.
_CR, _LF, _SPACE = "\ud800", "\ud801", "\ud802"
# The same goes for the quotes and backslashes that --quoting makes ordinary text.
_QUOTE, _ESCAPE = "\ud803", "\ud804"
# With --quoting spark, an escape only applies if a mark shows that its field was quoted.
_SPARK_ESCAPE, _AFTER_QUOTE = "\ud805", "\ud806"
_HAS_QUOTED_TEXT = re.compile(f'("+|{_AFTER_QUOTE}[^{_AFTER_QUOTE}]+){_AFTER_QUOTE}')
_MASKS = {_CR: "\r", _LF: "\n", _SPACE: " ", _QUOTE: '"'}
# With --quoting escaped, an ASCII character after a backslash is shifted by this much.
_SHIFT = 0xD900
_MASKS |= {chr(_SHIFT + code): chr(code) for code in range(128)}
_MASKS |= {chr(_SHIFT + ord(c)): codecs.decode(f"\\{c}", "unicode_escape") for c in "0abfnrtv"}
_NULL = _ESCAPE + chr(_SHIFT + ord("N"))
_MASK = re.compile("[\ud800-\ud9ff]")
SEPARATORS = ",;\t|"
#: The maximum number of title rows above the header, from version 4 of the tokenizer.
TITLES = 20

_LINE = re.compile(r"[^\r\n]*+(?:\r*+\n|\r+)|[^\r\n]+")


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


def tweets(found: Iterable[str]) -> str:
    """Join some values with spaces, and replace the missing ones with "nan", like tweets-csv."""
    return " ".join(["nan" if len(value) < 9 and value in _NA else value for value in found])


def cut(disk: BufferedReader, whole: Part, rules: int, size: int) -> Iterator[Part]:
    """Divide a UTF-8 file into parts of roughly ``size`` bytes, where records probably start.

    The guess assumes that quotes come in pairs, but the counts never depend on it. If the first
    part does not end inside a quoted field, the second starts with a record, and so on. Otherwise,
    reading the parts raises ValueError, and the caller must read the whole file instead.
    """
    begin = disk.read(HEADER_CHARACTERS).decode(errors="surrogateescape")
    header = quotes = 0
    if not serial_json.is_json(begin, has_titles=not whole.by_field):
        masked = next(_masked([begin], whole.quoting))
        dialect = _dialect(masked, rules, whole.column, whole.quoting)
        end = next(_ends(masked, dialect))
        if dialect.line_end == "\r" or end >= len(masked):
            yield whole
            return
        header = len(begin[:end].encode(errors="surrogateescape"))
    has_quotes = header and whole.quoting not in ("none", "escaped")
    part, filler = whole, f"{SEPARATORS} \r\n".encode()
    disk.seek(header)
    while data := disk.read(min(size, CHUNK)) + disk.readline():
        if has_quotes:
            plain = data if whole.quoting == "standard" else re.sub(rb"\\.", b"", data)
            quotes += len(plain) - len(plain.replace(b'"', b""))  # four times as fast as `count`
        # Empty rows are skipped at the end of a part, and a backslash can escape a line break.
        last = data[data.rfind(b"\n", 0, -1) + 1 :].strip(filler)
        ends_record = quotes % 2 == 0 and last and not last.endswith(b"\\")
        if ends_record and disk.tell() >= part.start + size and disk.peek():
            yield part._replace(end=disk.tell())
            part = whole._replace(start=disk.tell(), header=header, encoding="")
            if not header:  # In JSON Lines, every line starts a record.
                disk.seek(part.start + size)
    yield part


def count_records(
    whole: Part, parts: Mapping[tuple[int, int], int], rules: int, errors: str
) -> Counter[str]:
    """Count the words in selected byte ranges of a file, as tweets-csv does.

    `parts` maps each (offset, length) to the number of times it should be counted. Raises
    ValueError if a range contains a partial record.
    """
    with open(whole.path, "rb") as file:
        data = file.read()
    decoder = codecs.getincrementaldecoder(codec_of(data, whole.encoding))(errors)
    cuts = sorted({0, len(data), *(offset for offset, _ in parts), *map(sum, parts)})
    chunks = [decoder.decode(data[start:end], end == len(data)) for start, end in pairwise(cuts)]
    characters = dict(zip(cuts, accumulate(map(len, chunks), initial=0), strict=True))
    text = "".join(chunks)
    if is_json := serial_json.is_json(text, has_titles=True):
        boundaries = {0, len(text), *(newline.end() for newline in re.finditer("\n", text))}
    else:
        text = "".join(_masked([text], whole.quoting))
        dialect = _dialect(text[:HEADER_CHARACTERS], rules, whole.column, whole.quoting)
        boundaries = {len(text), *_ends(text, dialect)}
    counts: Counter[str] = Counter()
    for (offset, length), times in parts.items():
        start, end = characters[offset], characters[offset + length]
        if not {start, end} <= boundaries:
            raise ValueError(f"Bytes {offset} to {offset + length} contain a partial record.")
        if is_json:
            found = next(serial_json.values([text[start:end]], whole.column), [])
        else:
            found = [_value(fields, dialect) for _, fields in _rows([text[start:end]], dialect)]
        for word in tweets(found).split(" ") if found else ():
            counts[word] += times
    return counts


def values(chunks: Iterable[str], rules: int, part: Part) -> Iterator[list[str]]:
    """Yield the values of one or more records at a time. A missing value is "".

    Each chunk except the last must have at least CHUNK characters.

    ``rules`` is the tokenizer version. Version 1 assumes commas and LF line endings instead of
    detecting the dialect. Version 4 skips title rows, and empty rows at the end. Raises ValueError
    if the file is malformed.
    """
    chunks = iter(chunks)
    begin = "".join(islice(chunks, HEADER_CHARACTERS // CHUNK + 1))
    is_empty = part.by_field and not begin.strip("\ufeff \t\r\n")
    if is_empty or serial_json.is_json(begin, has_titles=not part.by_field):
        yield from serial_json.values(_blocks(chain([begin], chunks), "\n"), part.column)
        return
    chunks = _masked(chain([begin], chunks), part.quoting)
    begin = next(chunks)
    dialect = _dialect(begin, rules, part.column, part.quoting)
    chunks = chain([begin[dialect.start :]], chunks)
    chunks = _without_empty_end(chunks, dialect) if rules >= 4 else chunks
    found = filter(None, _column(chunks, dialect, is_masked=part.quoting != "standard"))
    yield from filter(None, chain([next(found)[1:]], found))  # The first value is the header's.


def _column(chunks: Iterator[str], dialect: _Dialect, *, is_masked: bool) -> Iterator[list[str]]:
    """Yield the column's values.

    A regular expression reads the records as long as they are regular, because it is several times
    as fast as the csv module. That module takes over at the first record that is not.
    """
    rest, newline, is_careful = "", dialect.line_end[-1], False
    is_simple = dialect.width > 1 and not (dialect.padded or dialect.marks_quotes)
    while is_simple and len(rest) < CHUNK and (chunk := next(chunks, None)) is not None:
        text = rest + chunk
        rows = _record(dialect, is_careful).findall(text)
        rest = rows.pop()[2] if rows and rows[-1][2] else ""
        # Every line break must end a record, be quoted in this column, or not have been read yet.
        explained = len(rows) + "".join([rest, *map(itemgetter(0), rows)]).count(newline)
        if is_careful or explained == text.count(newline):
            found = [bare or quoted.replace('""', '"') for quoted, bare, _ in rows]
            yield [*map(_unmasked, found)] if is_masked else found
        else:
            rest, chunks, is_careful = "", chain([text], chunks), True
    for _, row in _rows(chain([rest], chunks), dialect):
        yield [_value(row, dialect)]


@lru_cache
def _record(dialect: _Dialect, is_careful: bool) -> re.Pattern[str]:
    """Match a record with all of its fields, and capture the column's quoted or unquoted text.

    Failing that, the third group captures all remaining text. Unless ``is_careful`` is set, a field
    can wrongly run past the end of its line, because excluding one character is twice as fast.
    """
    separator, fields = re.escape(dialect.separator), []
    for number in range(dialect.width):
        ends = separator + (r"\r\n" if is_careful or number == dialect.width - 1 else "")
        group = "(" if number == dialect.column else "(?:"
        fields.append(f'(?>"{group}[^"]*+(?:""[^"]*+)*)"|(?!"){group}[^{ends}]*+))')
    return re.compile(f"{separator.join(fields)}{dialect.line_end}|(.+)", re.DOTALL)


def _without_empty_end(chunks: Iterable[str], dialect: _Dialect) -> Iterator[str]:
    """Leave out the last lines of a file if they only have separators and whitespace."""
    held: list[str] = []
    for chunk in chunks:
        if content := chunk.rstrip(dialect.separator + " \t\r\n"):
            yield from held
            yield content
            held = []
        held.append(chunk[len(content) :])
    yield "".join(held).partition(dialect.line_end[-1])[0]


def _masked(chunks: Iterable[str], quoting: str) -> Iterator[str]:
    """Hide the special characters that are ordinary text, without changing any offsets."""

    def hidden(character: str) -> str:
        if quoting == "spark" and character == "\\":
            return _SPARK_ESCAPE + character
        return _ESCAPE + (chr(_SHIFT + ord(character)) if character.isascii() else character)

    rest = ""
    for chunk in chunks:
        text = chunk.replace('"', _QUOTE) if quoting in ("none", "escaped") else chunk
        if quoting in ("standard", "none"):
            yield text
            continue
        escape = r"(?s)\\(.|\Z)" if quoting == "escaped" else r'\\(["\\]|\Z)'
        escapes = re.split(escape, rest + text)
        rest = "\\" if escapes[-2:] == ["", ""] else ""
        escapes[1::2] = [one and hidden(one) for one in escapes[1::2]]
        yield "".join(escapes)
    yield rest


def _value(fields: list[str], dialect: _Dialect) -> str:
    if len(fields) > dialect.width:
        raise ValueError(
            f"The record {fields!r:.200} has {len(fields)} fields, but the header has only "
            f"{dialect.width}."
        )
    return _unmasked(fields[dialect.column]) if dialect.column < len(fields) else ""


def _unmasked(text: str) -> str:
    if text.isascii():
        return text
    if _SPARK_ESCAPE in text and not _HAS_QUOTED_TEXT.match(text):
        text = text.replace(_SPARK_ESCAPE, "\\")
    return "" if text == _NULL else _MASK.sub(lambda mask: _MASKS.get(mask[0], ""), text)


def _dialect(begin: str, rules: int, column: str, quoting: str) -> _Dialect:
    csv.field_size_limit(sys.maxsize)
    mark = int(begin.startswith("\ufeff"))
    if rules > 1:
        dialect = _detect(begin[mark:], column, rules)
        if quoting == "escaped" and dialect.width == 1:
            dialect = dialect._replace(separator="\t")
        return dialect._replace(start=mark + dialect.start, marks_quotes=quoting == "spark")
    header = next((fields for _, fields in _rows([begin[mark:]], _Dialect())), [])
    if column not in header:
        raise ValueError(f"The header has no {column!r} column: {header!r:.200}")
    return _Dialect(start=mark, column=header.index(column), width=len(header))


def _detect(begin: str, column: str, rules: int) -> _Dialect:
    """Detect the dialect from the start of a file. Raises ValueError if ``column`` is missing."""
    named = re.match(r'"?sep=([,;\t|])"?(\r*\n|\r)', begin)
    start, separators = (named.end(), named[1]) if named else (0, SEPARATORS)
    for _ in range(1 if rules < 4 else TITLES + 1):
        while (line := _LINE.match(begin, start)) and not line[0].strip(" \t\r\n"):
            start = line.end()
        if dialect := _as_header(begin, start, separators, column):
            return dialect
        start = _end_of_title(begin, start)
    raise ValueError(f"The header has no {column!r} column. The file starts with {begin[:200]!r}.")


def _as_header(begin: str, start: int, separators: str, column: str) -> _Dialect | None:
    """Return the dialect of the row at offset ``start``, or None if it does not name the column."""
    last = ""

    def lines() -> Iterator[str]:
        nonlocal last
        for line in _LINE.finditer(begin, start):
            yield (last := line[0])

    similar: list[_Dialect] = []
    for separator in separators:
        names = next(csv.reader(lines(), delimiter=separator), [])
        padded = len(names) > 1 and all(name[:1] == " " for name in names[1:])
        if padded:
            names[1:] = next(csv.reader(lines(), delimiter=separator, skipinitialspace=True))[1:]
        names = [*map(_unmasked, names)]
        line_end = "\r\n" if last.endswith("\r\n") else "\r" if last.endswith("\r") else "\n"
        dialect = _Dialect(separator, line_end, padded, start, width=len(names))
        if column in names:
            return dialect._replace(column=names.index(column))
        loose = column.strip().lower()
        alike = [n for n, name in enumerate(names) if name.strip().lower() == loose]
        similar = similar or [dialect._replace(column=n) for n in alike]
    return similar[0] if len(similar) == 1 else None


def _end_of_title(begin: str, start: int) -> int:
    """Return the offset of a title row's line ending. The row may use any separator."""
    state = "quote opens"
    for offset in range(start, len(begin)):
        character = begin[offset]
        if state == "quoted":
            state = "quote opens" if character == '"' else state
        elif character in "\r\n":
            return offset
        elif character == '"' and state != "text":
            state = "quoted"
        elif character in SEPARATORS or (character == " " and state == "after separator"):
            state = "after separator"
        else:
            state = "text"
    return len(begin)


def _rows(chunks: Iterable[str], dialect: _Dialect) -> Iterator[tuple[int, list[str]]]:
    """Yield the number of the last line, and the fields, of every row that is not blank."""
    newline = dialect.line_end[-1]
    returns = "\r" if dialect.line_end == "\r\n" else ""
    blank = f" \t{_LF}{_SPACE}".replace(dialect.separator, "")
    lines: list[str] = []  # of the current block
    before = 0  # the number of lines in the earlier blocks

    def masked_blocks() -> Iterator[list[str]]:
        nonlocal lines, before
        for block in _blocks(chunks, newline):
            if returns:
                text = re.sub(r"\r(?<!\r\r)\r*+(?=[^\n])", lambda run: _CR * len(run[0]), block)
            else:
                text = block.replace("\r", _CR) if newline == "\n" else block.replace("\n", _LF)
            if dialect.padded:
                text = (newline + text).replace(f"{newline} ", newline + _SPACE)[1:]
            if dialect.marks_quotes:
                text = re.sub('"(?!")', f'"{_AFTER_QUOTE}', text)
            before += len(lines)
            yield (lines := [line + newline for line in text.split(newline)])
        lines = []

    masked = chain.from_iterable(masked_blocks())
    rows = csv.reader(masked, delimiter=dialect.separator, skipinitialspace=dialect.padded)
    for fields in rows:
        if not lines:
            raise ValueError("The file ends inside a quoted field.")
        if len(fields) > 1 or lines[rows.line_num - before - 1].rstrip("\r\n").lstrip(blank):
            yield rows.line_num, fields


def _ends(text: str, dialect: _Dialect) -> Iterator[int]:
    """Yield the end offset of every row in a file, starting with the header."""
    table = text[dialect.start :]
    lengths = (len(line) + 1 for line in table.split(dialect.line_end[-1]))
    offsets = list(accumulate(lengths, initial=dialect.start))
    return (offsets[line] for line, _ in _rows([table], dialect))


def _blocks(chunks: Iterable[str], newline: str) -> Iterator[str]:
    """Yield blocks of whole lines, each without its last ``newline`` character."""
    begun: list[str] = []
    for chunk in chunks:
        lines, found, rest = chunk.rpartition(newline)
        if found:
            block, begun = "".join([*begun, lines]), []
            yield block
        begun.append(rest)
    block, begun = "".join(begun), []
    yield block
