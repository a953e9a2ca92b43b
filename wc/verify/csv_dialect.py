"""Find the header and dialect of a CSV file for `verify`, without using the workers' code."""

import csv
import re
from collections.abc import Iterator
from typing import NamedTuple

SEPARATORS = ",;\t|"
#: The maximum number of title rows above the header, from version 4 of the tokenizer.
TITLES = 20

_LINE = re.compile(r"[^\r\n]*+(?:\r*+\n|\r+)|[^\r\n]+")


class Dialect(NamedTuple):
    """A file's CSV dialect and the position of the column to count.

    ``start`` is the character offset of the header. ``padded`` is True if every separator is
    followed by a space.
    """

    separator: str = ","
    line_end: str = "\n"
    padded: bool = False
    start: int = 0
    column: int = 0


def detect(begin: str, column: str, rules: int) -> Dialect:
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


def _as_header(begin: str, start: int, separators: str, column: str) -> Dialect | None:
    """Return the dialect of the row at offset ``start``, or None if it does not name the column."""
    last = ""

    def lines() -> Iterator[str]:
        nonlocal last
        for line in _LINE.finditer(begin, start):
            yield (last := line[0])

    similar: list[Dialect] = []
    for separator in separators:
        names = next(csv.reader(lines(), delimiter=separator), [])
        padded = len(names) > 1 and all(name[:1] == " " for name in names[1:])
        if padded:
            names[1:] = next(csv.reader(lines(), delimiter=separator, skipinitialspace=True))[1:]
        line_end = "\r\n" if last.endswith("\r\n") else "\r" if last.endswith("\r") else "\n"
        if column in names:
            return Dialect(separator, line_end, padded, start, names.index(column))
        loose = column.strip().lower()
        alike = [n for n, name in enumerate(names) if name.strip().lower() == loose]
        similar = similar or [Dialect(separator, line_end, padded, start, n) for n in alike]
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
