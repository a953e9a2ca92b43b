"""Recount the `text` column of a CSV file of tweets, for `verify`.

This shares no code with the workers' parser in wc/text/. It reads the header with Python's csv
module and parses the records one character at a time.
"""

import csv
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice, takewhile
from typing import NamedTuple

_NA = """#N/A|#N/A N/A|#NA|-1.#IND|-1.#QNAN|-NaN|-nan|1.#IND|1.#QNAN|<NA>|N/A|NA|NULL|NaN|None|n/a
|nan|null""".replace("\n", "").split("|")


class _Dialect(NamedTuple):
    """A file's CSV dialect and the position of its `text` column.

    ``start`` is the character offset of the header. ``padded`` is True if every separator is
    followed by a space.
    """

    separator: str
    line_end: str
    padded: bool
    start: int
    column: int


def count(lines: Iterable[str], rules: int = 2) -> Counter[str]:
    """Count the words in a CSV file. Raises ValueError if it is malformed.

    ``rules`` is the tokenizer version. Version 1 assumes commas and LF line endings instead of
    detecting the dialect.
    """
    counts: Counter[str] = Counter()
    lines = iter(lines)
    begin = "".join(islice(lines, 100)).removeprefix("\ufeff")
    dialect = _detect_dialect(begin) if rules > 1 else _default_dialect(begin)
    records = _records(chain(begin[dialect.start :], chain.from_iterable(lines)), dialect)
    header = next(records)
    for number, record in enumerate(records, start=2):
        if len(record) > len(header):
            raise ValueError(
                f"Record {number} has {len(record)} fields, but the header has only {len(header)}."
            )
        text = record[dialect.column] if dialect.column < len(record) else ""
        text = "nan" if text == "" or text in _NA else text
        counts.update(text.split(" "))
    return counts


def count_records(
    path: str, parts: Mapping[tuple[int, int], int], errors: str = "strict", rules: int = 2
) -> Counter[str]:
    """Count the words in selected byte ranges of a CSV file.

    `parts` maps each (offset, length) to the number of times it should be counted. Raises OSError,
    or ValueError if a range contains a partial record.
    """
    with open(path, "rb") as file:
        data = file.read()
    # Latin-1 makes character offsets equal byte offsets, and preserves the ASCII delimiters.
    text = data.decode("latin-1")
    dialect = _detect_dialect(text) if rules > 1 else _default_dialect(text)
    read = dialect.start

    def characters() -> Iterator[str]:
        nonlocal read
        for character in text[read:]:
            read += 1
            yield character

    ends = [read for _ in _records(characters(), dialect)]
    header, boundaries = data[: ends[0]], {*ends, len(data)}
    counts: Counter[str] = Counter()
    for (offset, length), times in parts.items():
        if not {offset, offset + length} <= boundaries:
            raise ValueError(
                f"{path}: Bytes {offset} to {offset + length} contain a partial record."
            )
        part = (header + data[offset : offset + length]).decode("utf-8", errors)
        counts.update({word: times * n for word, n in count([part], rules).items()})
    return counts


def _default_dialect(begin: str) -> _Dialect:
    header = next(_records(begin, _Dialect(",", "\n", False, 0, 0)), [])
    if "text" not in header:
        raise ValueError(f"The header has no 'text' column: {header!r:.200}")
    return _Dialect(",", "\n", False, 0, header.index("text"))


def _detect_dialect(begin: str) -> _Dialect:
    """Detect the CSV dialect from the start of a file.

    Raises ValueError if there is no `text` column.
    """
    lines = re.findall(r"[^\r\n]*(?:\r*\n|\r+)|[^\r\n]+$", begin[:1_000_000])
    separators = ",;\t|"
    before = list(takewhile(lambda line: not line.strip(" \t\r\n"), lines))
    if named := re.fullmatch(r'"?sep=([,;\t|])"?\s+', "".join(lines[:1])):
        separators = named[1]
        before = [lines[0], *takewhile(lambda line: not line.strip(" \t\r\n"), lines[1:])]
    start = len("".join(before))
    lines = lines[len(before) :]
    similar: list[_Dialect] = []
    for separator in separators:
        rows = csv.reader(lines, delimiter=separator)
        try:
            names = next(rows, [])
        except csv.Error as error:
            raise ValueError(f"Cannot parse the header: {error}") from None
        padded = len(names) > 1 and all(name[:1] == " " for name in names[1:])
        if padded:
            rows = csv.reader(lines, delimiter=separator, skipinitialspace=True)
            names = names[:1] + next(rows)[1:]
        last = lines[rows.line_num - 1] if names else ""
        line_end = "\r\n" if last.endswith("\r\n") else "\r" if last.endswith("\r") else "\n"
        exact = [n for n, name in enumerate(names) if name == "text"]
        if exact:
            return _Dialect(separator, line_end, padded, start, exact[0])
        alike = [n for n, name in enumerate(names) if name.strip().lower() == "text"]
        similar = similar or [_Dialect(separator, line_end, padded, start, n) for n in alike]
    if len(similar) != 1:
        raise ValueError(f"The header has no 'text' column: {''.join(lines[:1])!r:.200}")
    return similar[0]


def _records(  # noqa: PLR0912  # a state machine is a list of cases
    characters: Iterable[str], dialect: _Dialect
) -> Iterator[list[str]]:
    """Yield CSV records, parsed as pandas would parse them with an explicit line terminator."""
    record: list[str] = []
    field = ""
    newline = dialect.line_end[-1:]
    returns = ""  # carriage returns that may be part of a line ending
    state = "blank line"  # only spaces and tabs so far, which are kept in `field`
    for character in characters:
        if character == "\r" and dialect.line_end == "\r\n" and state != "quoted":
            returns += character
            continue
        if returns and character != "\n":
            field += returns
            state = "in field"
        returns = ""
        new_field = state == "new field" or (state == "blank line" and not field)
        if state == "quoted" and character != '"':
            field += character
        elif state == "quoted":
            state = "quote seen"
        elif state == "quote seen" and character == '"':
            field += character
            state = "quoted"
        elif new_field and character == '"':
            state = "quoted"
        elif character == dialect.separator:
            record.append(field)
            field = ""
            state = "new field"
        elif character == newline:
            if state != "blank line":
                yield [*record, field]
            record = []
            field = ""
            state = "blank line"
        elif dialect.padded and state == "new field" and character == " ":
            continue
        else:
            field += character
            if state != "blank line" or character not in " \t\n":
                state = "in field"
    if state == "quoted":
        raise ValueError("The file ends inside a quoted field.")
    if state != "blank line":
        yield [*record, field]
