"""Read one field of JSON Lines for `verify`, using only Python's json module."""

import json
import re
from collections.abc import Iterable, Iterator

#: Decoded JSON. Numbers are kept as the strings that they were written as.
Json = str | bool | list["Json"] | dict[str, "Json"] | None

_BLANK = "\ufeff \t\r\n\v\f"
#: JSON can escape half of a surrogate pair, which is not a character.
_SURROGATE = re.compile("[\ud800-\udfff]")
_CONSTANTS = {"NaN": None, "Infinity": "Infinity", "-Infinity": "-Infinity"}
_DECODER = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=_CONSTANTS.get)


def is_json(begin: str, *, has_titles: bool) -> bool:
    """Return True if a file that starts with this text holds JSON Lines.

    Set ``has_titles`` if the file may be CSV with title rows, because a title can look like JSON.
    For example, the line `{"version": 2}` may be followed by the header `id,text`.
    """
    head = begin.lstrip("\ufeff \t\r\n")[:4096]
    lines = (line.strip("\ufeff \t\v\f") for line in re.split("[\r\n]", head))
    non_blank_lines = (line for line in lines if line)
    first = next(non_blank_lines, "")
    second = next(non_blank_lines, "")

    first_ends_object = "}" in first
    second_is_not_json = bool(second) and not second.startswith("{")
    first_looks_like_title = first_ends_object and second_is_not_json
    if has_titles and first_looks_like_title:
        return False

    # In pretty-printed JSON, the first key is on the second line.
    without_spaces = re.sub(r"[ \t]", "", first + second)
    return without_spaces.startswith(('{"', "{}"))


def values(lines: Iterable[str], name: str) -> Iterator[str]:
    """Yield the field's text on each line that is not blank. A missing value is "".

    Raises ValueError if a line is malformed.
    """
    for number, line in enumerate(lines, 1):
        content = line.lstrip(_BLANK).rstrip()
        if not content:
            continue

        try:
            text = _text(content, name)
        except (ValueError, RecursionError) as error:
            raise ValueError(f"The record on line {number} is invalid: {error}") from None
        yield text if text.isascii() else _SURROGATE.sub("\ufffd", text)


def _text(line: str, name: str) -> str:
    record, end = _DECODER.raw_decode(line)
    if not isinstance(record, dict) or end < len(line):
        raise ValueError("It is not a single object.")

    text = record.get(name)
    if isinstance(text, str):
        return text
    return " ".join(_items(_matches(record, name.split("."))))


def _matches(node: Json, keys: list[str]) -> list[Json]:
    """Return the values that ``keys`` lead to, looking inside every element of any list."""
    if not keys:
        return [] if node is None else [node]

    if isinstance(node, list):
        matches = []
        for element in node:
            matches += _matches(element, keys)
        return matches

    if isinstance(node, dict):
        # A key can contain dots. For the name a.b.c, try the key "a.b.c", then "a", then "a.b".
        key_lengths = (len(keys), *range(1, len(keys)))
        for length in key_lengths:
            key = ".".join(keys[:length])
            if key in node and (matches := _matches(node[key], keys[length:])):
                return matches
    return []


def _items(value: Json) -> list[str]:
    """Return the text of a value, or of each element of a list. Raises ValueError for an object."""
    match value:
        case bool():
            return ["true" if value else "false"]
        case str():
            return [value]
        case list():
            return [" ".join(_items(element)) for element in value if element is not None]
    raise ValueError("The field holds an object.")
