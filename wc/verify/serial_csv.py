"""Recount one column of a CSV file or one field of JSON Lines, for `verify`.

This shares no code with the workers' parser or their searches for the header and for record
boundaries. It reads every file from beginning to end with Python's csv module, however the job
divided it.
"""

import codecs
import csv
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate, chain, pairwise
from typing import NamedTuple

from wc.verify import serial_json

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
_MASKS = {_CR: "\r", _LF: "\n", _SPACE: " ", _QUOTE: '"', _ESCAPE: ""}
SEPARATORS = ",;\t|"
#: The maximum number of title rows above the header, from version 4 of the tokenizer.
TITLES = 20

_LINE = re.compile(r"[^\r\n]*+(?:\r*+\n|\r+)|[^\r\n]+")


class _Dialect(NamedTuple):
    """A file's CSV dialect and the position of the column to count.

    ``start`` is the character offset of the header. ``padded`` is True if every separator is
    followed by a space.
    """

    separator: str = ","
    line_end: str = "\n"
    padded: bool = False
    start: int = 0
    column: int = 0


def count(
    chunks: Iterable[str], rules: int = 2, column: str = "text", quoting: str = "standard"
) -> Counter[str]:
    """Count the words in a file as tweets-csv does. Raises ValueError if it is malformed.

    ``rules`` is the tokenizer version. Version 1 assumes commas and LF line endings instead of
    detecting the dialect. Version 4 skips title rows, and empty rows at the end.
    """
    return Counter(chain.from_iterable(map(_words, values(chunks, rules, column, quoting))))


def count_records(
    data: bytes,
    parts: Mapping[tuple[int, int], int],
    decoder: codecs.IncrementalDecoder,
    rules: int = 2,
    column: str = "text",
    quoting: str = "standard",
) -> Counter[str]:
    """Count the words in selected byte ranges of a file, as tweets-csv does.

    `parts` maps each (offset, length) to the number of times it should be counted. Raises
    ValueError if a range contains a partial record.
    """
    cuts = sorted({0, len(data), *(offset for offset, _ in parts), *map(sum, parts)})
    chunks = [decoder.decode(data[start:end], end == len(data)) for start, end in pairwise(cuts)]
    characters = dict(zip(cuts, accumulate(map(len, chunks), initial=0), strict=True))
    text = "".join(chunks)
    if is_json := serial_json.is_json(text, has_titles=True):
        boundaries = {0, len(text), *(newline.end() for newline in re.finditer("\n", text))}
    else:
        text = "".join(_masked([text], quoting))
        dialect = _dialect(text[:HEADER_CHARACTERS], rules, column)
        width, boundaries = 0, {len(text)}
        for end, fields, _ in _rows([text[dialect.start :]], dialect):
            width = width or len(fields)
            boundaries.add(end)
    counts: Counter[str] = Counter()
    for (offset, length), times in parts.items():
        start, end = characters[offset], characters[offset + length]
        if not {start, end} <= boundaries:
            raise ValueError(f"Bytes {offset} to {offset + length} contain a partial record.")
        if is_json:
            found = serial_json.values(text[start:end].split("\n"), column)
        else:
            rows = _rows([text[start:end]], dialect)
            found = (_value(fields, dialect.column, width) for _, fields, _ in rows)
        for word in chain.from_iterable(map(_words, found)):
            counts[word] += times
    return counts


def values(
    chunks: Iterable[str], rules: int, column: str, quoting: str, *, by_field: bool = False
) -> Iterator[str]:
    """Yield the value in each record, or "" if it has none. Raises ValueError like `count`.

    ``by_field`` is True if the values are for a tokenizer other than tweets-csv.
    """
    begin, chunks = "", iter(chunks)
    while len(begin) < HEADER_CHARACTERS and (chunk := next(chunks, None)) is not None:
        begin += chunk
    is_empty = by_field and not begin.strip("\ufeff \t\r\n")
    if is_empty or serial_json.is_json(begin, has_titles=not by_field):
        yield from serial_json.values(_lines(chain([begin], chunks), "\n"), column)
        return
    chunks = _masked(chain([begin], chunks), quoting)
    begin = next(chunks)
    dialect = _dialect(begin, rules, column)
    rows = _rows(chain([begin[dialect.start :]], chunks), dialect)
    width = len(next(rows)[1])
    filler = dialect.separator + " \t\r\n"
    empty: Counter[tuple[str, ...]] = Counter()  # these count only if another record follows
    for _, fields, line in rows:
        if rules >= 4 and not line.lstrip(filler):
            empty[tuple(fields)] += 1
            continue
        while empty:
            earlier, times = empty.popitem()
            yield from [_value([*earlier], dialect.column, width)] * times
        yield _value(fields, dialect.column, width)


def _masked(chunks: Iterable[str], quoting: str) -> Iterator[str]:
    """Hide the quotes that are ordinary text, without changing any offsets."""
    rest = ""
    for chunk in chunks:
        if quoting != "backslash":
            yield chunk.replace('"', _QUOTE) if quoting == "none" else chunk
            continue
        escapes = re.split(r'\\(["\\]|\Z)', rest + chunk)
        rest = "\\" if escapes[-2:] == ["", ""] else ""
        escapes[1::2] = [one and _ESCAPE + one.replace('"', _QUOTE) for one in escapes[1::2]]
        yield "".join(escapes)
    yield rest


def _words(value: str) -> list[str]:
    return ["nan"] if value in _NA else value.split(" ")


def _value(fields: list[str], column: int, width: int) -> str:
    if len(fields) > width:
        raise ValueError(
            f"The record {fields!r:.200} has {len(fields)} fields, but the header has only {width}."
        )
    return _unmasked(fields[column]) if column < len(fields) else ""


def _unmasked(text: str) -> str:
    for mask, original in _MASKS.items():
        text = text.replace(mask, original)
    return text


def _dialect(begin: str, rules: int, column: str) -> _Dialect:
    csv.field_size_limit(sys.maxsize)
    mark = int(begin.startswith("\ufeff"))
    if rules > 1:
        dialect = _detect(begin[mark:], column, rules)
        return dialect._replace(start=mark + dialect.start)
    header = next((fields for _, fields, _ in _rows([begin[mark:]], _Dialect())), [])
    if column not in header:
        raise ValueError(f"The header has no {column!r} column: {header!r:.200}")
    return _Dialect(start=mark, column=header.index(column))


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
        if column in names:
            return _Dialect(separator, line_end, padded, start, names.index(column))
        loose = column.strip().lower()
        alike = [n for n, name in enumerate(names) if name.strip().lower() == loose]
        similar = similar or [_Dialect(separator, line_end, padded, start, n) for n in alike]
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


def _rows(chunks: Iterable[str], dialect: _Dialect) -> Iterator[tuple[int, list[str], str]]:
    """Yield the end offset, the fields and the last line of every row that is not blank."""
    newline = dialect.line_end[-1]
    returns = "\r" if dialect.line_end == "\r\n" else ""
    blank = " \t\n".replace(dialect.separator, "")
    end, content, ended = dialect.start, "", False

    def masked_lines() -> Iterator[str]:
        nonlocal end, content, ended
        for line in _lines(chunks, newline):
            end += len(line) + 1
            content = line.rstrip(returns)
            masked = content.replace("\r", _CR).replace("\n", _LF) + line[len(content) :] + newline
            yield _SPACE + masked[1:] if masked[0] == " " else masked
        ended = True

    rows = csv.reader(masked_lines(), delimiter=dialect.separator, skipinitialspace=dialect.padded)
    for fields in rows:
        if ended:
            raise ValueError("The file ends inside a quoted field.")
        if content.lstrip(blank):
            yield end, fields, content


def _lines(chunks: Iterable[str], newline: str) -> Iterator[str]:
    """Yield each line without its ``newline`` character."""
    rest = ""
    for chunk in chunks:
        first, *others = chunk.split(newline)
        rest += first
        for following in others:
            yield rest
            rest = following
    yield rest
