"""Read one field of JSON Lines for `verify`, using only Python's json module."""

import json
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

from wc.verify.file_text import CHUNK

_CONSTANTS = {"NaN": None, "Infinity": "Infinity", "-Infinity": "-Infinity"}
_DECODER = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=_CONSTANTS.get)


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
    number, keys = 1, name.split(".")
    for block in blocks:
        lines, found = block.split("\n"), []
        for line, decoded in zip(lines, _decode_all(lines), strict=True):
            try:
                for record in decoded if len(decoded) == 1 else _decode(line):
                    if not isinstance(record, dict):
                        raise ValueError("It is not an object.")
                    if not isinstance(text := record.get(name), str):
                        text = " ".join(_items(_matches(record, keys)))
                    found.append(text if text.isascii() else _without_surrogates(text))
            except (ValueError, RecursionError) as error:
                raise ValueError(f"The record on line {number} is invalid: {error}") from None
            number += 1
        if found:
            yield found


def _decode_all(lines: list[str]) -> list[list[Any]]:
    """Return a list of the values on each line, or only empty lists if that is not possible.

    Short lines take half as long to decode in a single call.
    """
    with suppress(ValueError, RecursionError):
        if len(lines[0]) < CHUNK:  # Only a block's first line can be longer.
            decoded: list[list[Any]] = _DECODER.decode("[[" + "],\n[".join(lines) + "]]")
            if len(decoded) == len(lines):
                return decoded
    return [[]] * len(lines)


def _decode(line: str) -> list[Any]:
    content = line.lstrip("\ufeff \t\r\v\f")
    return [_DECODER.decode(content)] if content else []


def _without_surrogates(text: str) -> str:
    try:
        text.encode()
    except UnicodeEncodeError:
        return re.sub("[\ud800-\udfff]", "\ufffd", text)
    return text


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
        case bool():
            return ["true" if value else "false"]
        case str():
            return [value]
        case list():
            return [" ".join(_items(item)) for item in value if item is not None]
    raise ValueError("The field holds an object.")
