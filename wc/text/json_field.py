"""Read one field from JSON Lines, in which each line is an object or is blank.

- A name such as `meta.title` selects the key with that exact name. If there is no such key, or it
  is null, the name selects `title` inside `meta`. If that has no value either, a longer name is
  divided at its next dot, and so on.
- Inside a list, the rest of the name is looked up in every item.
- Numbers and booleans are read as they are written. A list is read as its items, separated by
  spaces. An object is an error, because the user has to choose one of its keys.
- NaN, which Python writes for pandas' missing values, is the same as null.
- An escaped surrogate without its partner, such as half of a truncated emoji, becomes U+FFFD.

msgspec reads the lines in which the field is a string or is missing, and skips the other fields
without building them. If it rejects a line, the json module reads that chunk and has the final say.
The C kernel has a fast path that also looks inside lists (wc/counts/native/json_line.h), because
msgspec takes as long to extract a field as the kernel takes to count its words.
"""

from __future__ import annotations

import json
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from io import BytesIO
from itertools import filterfalse
from operator import attrgetter
from typing import Any

import msgspec

from wc.text.csv_header import COMMENT, OTHER_LINES, BadRecord
from wc.text.csv_records import Consumed

#: The maximum length of a line in bytes.
LONGEST_LINE = 64 << 20
#: The characters that are ignored at the start of a line.
BLANK = "\ufeff \t\r\n\v\f"

_START = re.compile(r'\ufeff?\s*+\{\s*+["}]', re.ASCII)
_SURROGATE = re.compile(r"[\ud800-\udfff]")
_CONVERT = "`jq -c . FILE > FILE.jsonl`"
_JSON = json.JSONDecoder(
    parse_int=str, parse_float=str, parse_constant=lambda name: None if name == "NaN" else name
)


def is_json_lines(begin: str) -> bool:
    """Return True if the beginning of a file looks like a JSON object."""
    return bool(_START.match(begin))


def read_field(
    pieces: Iterable[bytes], name: str, fast: Callable[[bytes, str], Consumed] | None = None
) -> Iterator[list[str | None]]:
    """Yield the field's values after each chunk of valid UTF-8. A missing value is None.

    ``fast`` may take any number of valid lines from the start of each chunk, and their values are
    left out. Raises BadRecord for the first malformed line.
    """
    begun: list[bytes] = []
    size, number = 0, 1
    for piece in pieces:
        if (size := size + (piece.find(b"\n") + 1 or len(piece))) > LONGEST_LINE:
            require_one_record(b"".join(begun).decode(errors="replace"), number)
            raise _bad_line(number, f"is longer than {LONGEST_LINE >> 20} MiB.")
        begun.append(piece)
        if end := piece.rfind(b"\n") + 1:
            data, size = b"".join(begun), len(piece) - end
            start, _, taken, _ = fast(data, name) if fast else (0, 0, 0, 0)
            lines = BytesIO(data[start:]).readlines()  # faster than `split`
            begun = [lines.pop()] if size else []
            yield _read_all(lines, name, number + taken)
            number += taken + len(lines)
    if size:
        yield _read_all([b"".join(begun)], name, number)


def fields_of(line: str) -> Iterator[str]:
    """Yield the name of every value on a valid line, as --column takes it."""
    pending = deque(_JSON.decode(line.lstrip(BLANK) or "{}").items())
    while pending:
        name, value = pending.popleft()
        if isinstance(value, dict):
            pending += ((f"{name}.{key}", inner) for key, inner in value.items())
        elif isinstance(value, list) and value:
            pending += ((name, item) for item in value)
        else:
            yield name


def require_one_record(line: str, number: int) -> None:
    """Raise BadRecord if a second object starts on a line, which may be incomplete."""
    try:
        _, end = _JSON.raw_decode(line := line.lstrip(BLANK))
    except (ValueError, RecursionError):
        return
    if gap := re.compile(r"\s*\{").match(line, end):
        problem = "is followed by another object on the same line"
        if "\r" in gap[0]:
            problem = "ends with a carriage return (CR) instead of a newline"
        raise _bad_line(number, f"{problem}. Put each object on its own line with {_CONVERT}.")


def _read_all(lines: list[bytes], name: str, first: int) -> list[str | None]:
    value = _nested_value if "." in name else attrgetter("value")
    try:
        # `decode_lines` would accept several objects on a line, and objects that span lines.
        records = map(_decoder(name).decode, filterfalse(bytes.isspace, lines))
        return list(map(value, records))
    except (ValueError, RecursionError):
        return list(_read_each(lines, name, first))


@cache
def _decoder(name: str) -> msgspec.json.Decoder[Any]:
    """Return a decoder for the field. Raises ValueError if its name has a quote or backslash."""
    return msgspec.json.Decoder(_record_type(name))


def _record_type(name: str) -> Any:
    outer, dot, inner = name.partition(".")
    nested = [("nested", _record_type(inner) | None, None)] if dot else []
    # Only null is accepted for the keys that end at later dots, so the json module reads the rest.
    longer = {f"longer{len(key)}": key for key, _ in _divisions(name)[1:]}
    fields = [("value", str | None, None), *nested, *((field, None, None) for field in longer)]
    keys = {"value": name, "nested": outer, **longer}
    return msgspec.defstruct("Record", fields, rename=keys, gc=False)


def _nested_value(record: Any) -> Any:
    while record.value is None and (nested := getattr(record, "nested", None)):
        record = nested
    return record.value


def _read_each(lines: list[bytes], name: str, first: int) -> Iterator[str | None]:
    for number, line in enumerate(lines, first):
        whole = line.decode().rstrip("\r\n")
        if not (text := whole.lstrip(BLANK)):
            continue
        try:
            if not isinstance(record := _JSON.decode(text), dict):
                raise _bad_line(number, "is not a JSON object. Fix or delete the line.")
            value = _find(record, name)
            yield None if value is None else _SURROGATE.sub("\ufffd", _text(value, name, number))
        except json.JSONDecodeError as error:
            require_one_record(text, number)
            column = len(whole) - len(text) + error.colno
            reason = f"{error.msg.removesuffix(' at')} at column {column}"
            raise _bad_line(number, f"is not valid JSON ({reason}). {_remedy(text)}") from None
        except RecursionError:
            raise _bad_line(number, "is nested too deeply. Fix or delete the line.") from None


def _remedy(line: str) -> str:
    if COMMENT.match(line):
        return OTHER_LINES
    if re.search(r"[{\[,]\s*$", line):
        return f"If the file's objects span several lines, convert it with {_CONVERT}."
    return "Fix the line, or delete it if you do not need its text."


@cache
def _divisions(name: str) -> list[tuple[str, str]]:
    """Return the parts of a name before and after each of its dots."""
    return [(name[:at], name[at + 1 :]) for at, sign in enumerate(name) if sign == "."]


def _find(record: object, name: str) -> object:
    if isinstance(record, list):
        return [value for item in record if (value := _find(item, name)) is not None] or None
    if not isinstance(record, dict):
        return None
    value = record.get(name)
    for outer, inner in _divisions(name):
        if value is None:
            value = _find(record.get(outer), inner)
    return value


def _text(value: object, name: str, number: int) -> str:
    if isinstance(value, list):
        return " ".join(_text(item, name, number) for item in value if item is not None)
    if isinstance(value, dict):
        raise _bad_line(
            number,
            f"has an object in {name!r}, with the keys {[*value]!r:.200}. Choose a field that "
            f"holds text with --column, in the form {name}.KEY. That skips the values that are "
            "not objects, so if the file has both kinds, flatten it with `jq` instead.",
        )
    return value if isinstance(value, str) else json.dumps(value)


def _bad_line(number: int, problem: str) -> BadRecord:
    return BadRecord(f"The record on line {number} {problem}", number, problem)
