"""The independent recount of tweets: the `text` column of a CSV file, character by character.

It shares no code with wc/text/, which it checks. Python's csv module reads the header.
"""

import csv
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice, takewhile
from typing import NamedTuple

_NA = """#N/A|#N/A N/A|#NA|-1.#IND|-1.#QNAN|-NaN|-nan|1.#IND|1.#QNAN|<NA>|N/A|NA|NULL|NaN|None|n/a
|nan|null""".replace("\n", "").split("|")


class _Form(NamedTuple):
    """The form in which a file was saved. ``start``: characters before the header's line.
    ``padded``: a blank follows each separator."""

    separator: str
    line_end: str
    padded: bool
    start: int
    column: int


def count(lines: Iterable[str], rules: int = 2) -> Counter[str]:
    """Return the counts of a whole file. ``rules``: 1 for commas and LF. Raises ValueError."""
    counts: Counter[str] = Counter()
    lines = iter(lines)
    begin = "".join(islice(lines, 100)).removeprefix("\ufeff")
    form = _form(begin) if rules > 1 else _plain_form(begin)
    records = _records(chain(begin[form.start :], chain.from_iterable(lines)), form)
    header = next(records)
    for number, record in enumerate(records, start=2):
        if len(record) > len(header):
            raise ValueError(
                f"Record {number} has {len(record)} fields, but the header has only {len(header)}."
            )
        text = record[form.column] if form.column < len(record) else ""
        text = "nan" if text == "" or text in _NA else text
        counts.update(text.split(" "))
    return counts


def count_records(
    path: str, parts: Mapping[tuple[int, int], int], errors: str = "strict", rules: int = 2
) -> Counter[str]:
    """Return the counts of parts of a file of tweets.

    `parts`: (offset, length) in bytes -> number of times that the part counts.
    Raises OSError, and ValueError for a part that does not consist of whole records.
    """
    with open(path, "rb") as file:
        data = file.read()
    # Latin-1 yields a character per byte: the characters that end a record are ASCII.
    text = data.decode("latin-1")
    form = _form(text) if rules > 1 else _plain_form(text)
    read = form.start

    def characters() -> Iterator[str]:
        nonlocal read
        for character in text[read:]:
            read += 1
            yield character

    ends = [read for _ in _records(characters(), form)]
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


def _plain_form(begin: str) -> _Form:
    header = next(_records(begin, _Form(",", "\n", False, 0, 0)), [])
    if "text" not in header:
        raise ValueError(f"The header has no 'text' column: {header!r:.200}")
    return _Form(",", "\n", False, 0, header.index("text"))


def _form(begin: str) -> _Form:
    """Return the form of a file that begins so. Raises ValueError if it has no column `text`."""
    lines = re.findall(r"[^\r\n]*(?:\r*\n|\r+)|[^\r\n]+$", begin[:1_000_000])
    separators = ",;\t|"
    before = list(takewhile(lambda line: not line.strip(" \t\r\n"), lines))
    if named := re.fullmatch(r'"?sep=([,;\t|])"?\s+', "".join(lines[:1])):
        separators = named[1]
        before = [lines[0], *takewhile(lambda line: not line.strip(" \t\r\n"), lines[1:])]
    start = len("".join(before))
    lines = lines[len(before) :]
    similar: list[_Form] = []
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
            return _Form(separator, line_end, padded, start, exact[0])
        alike = [n for n, name in enumerate(names) if name.strip().lower() == "text"]
        similar = similar or [_Form(separator, line_end, padded, start, n) for n in alike]
    if len(similar) != 1:
        raise ValueError(f"The header has no 'text' column: {''.join(lines[:1])!r:.200}")
    return similar[0]


def _records(  # noqa: PLR0912  # a state machine is a list of cases
    characters: Iterable[str], form: _Form
) -> Iterator[list[str]]:
    """Yield the records of a CSV file, by the rules of pandas' C parser for one line end."""
    record: list[str] = []
    field = ""
    newline = form.line_end[-1:]
    returns = ""  # \r that may belong to a line end
    state = "blank line"  # until another character comes; `field` keeps its blanks and tabs
    for character in characters:
        if character == "\r" and form.line_end == "\r\n" and state != "quoted":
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
        elif character == form.separator:
            record.append(field)
            field = ""
            state = "new field"
        elif character == newline:
            if state != "blank line":
                yield [*record, field]
            record = []
            field = ""
            state = "blank line"
        elif form.padded and state == "new field" and character == " ":
            continue
        else:
            field += character
            if state != "blank line" or character not in " \t\n":
                state = "in field"
    if state == "quoted":
        raise ValueError("The file ends inside a quoted field.")
    if state != "blank line":
        yield [*record, field]
