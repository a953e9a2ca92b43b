"""Read one field of JSON Lines for `verify`, using only Python's json module."""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

_CONSTANTS = {"NaN": None, "Infinity": "Infinity", "-Infinity": "-Infinity"}
_DECODER = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=_CONSTANTS.get)
_SURROGATE = re.compile("[\ud800-\udfff]")


def is_json(begin: str, *, has_titles: bool) -> bool:
    """Return True if a file that starts with this text holds JSON Lines.

    If ``has_titles`` is set, an object that is followed by something else is a CSV file's title.
    """
    lines = re.split("[\r\n]", begin.lstrip("\ufeff \t\r\n")[:4096])
    stripped = (line.strip("\ufeff \t\v\f") for line in lines)
    first, *others = [line for line in stripped if line] or [""]
    if has_titles and "}" in first and others and not others[0].startswith("{"):
        return False
    return re.sub(r"[ \t]", "", "".join([first, *others[:1]]))[:2] in ('{"', "{}")


def values(blocks: Iterable[str], name: str) -> Iterator[list[str]]:
    """Yield the field's text in the records of each block of lines. A missing value is "".

    Raises ValueError if a line is malformed.
    """
    number = 0
    for block in blocks:
        found = []
        for line in block.split("\n"):
            number += 1
            if content := line.lstrip("\ufeff \t\r\v\f"):
                try:
                    found.append(_text(content, name))
                except (ValueError, RecursionError) as error:
                    raise ValueError(f"The record on line {number} is invalid: {error}") from None
        if found:
            yield found


def _text(line: str, name: str) -> str:
    record, end = _DECODER.raw_decode(line)
    if not isinstance(record, dict) or line[end:].strip(" \t\r"):
        raise ValueError("It is not a single object.")
    if not isinstance(text := record.get(name), str):
        text = " ".join(_items(_matches(record, name.split("."))))
    return text if text.isascii() else _SURROGATE.sub("\ufffd", text)


def _matches(node: Any, keys: list[str]) -> list[Any]:
    """Return the values that ``keys`` lead to. Several keys can form one key with dots."""
    if not keys:
        return [] if node is None else [node]
    if isinstance(node, list):
        return [value for item in node for value in _matches(item, keys)]
    if isinstance(node, dict):
        for taken in (len(keys), *range(1, len(keys))):
            key = ".".join(keys[:taken])
            if key in node and (found := _matches(node[key], keys[taken:])):
                return found
    return []


def _items(value: Any) -> list[str]:
    match value:
        case None:
            return []
        case bool():
            return ["true" if value else "false"]
        case str():
            return [value]
        case list():
            return [" ".join(_items(item)) for item in value if item is not None]
    raise ValueError("The field holds an object.")
