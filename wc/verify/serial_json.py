"""Read one field of JSON Lines for `verify`, using only Python's json module."""

import json
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress

from wc.verify.file_text import CHUNK

#: Decoded JSON. Numbers are kept as the strings that they were written as.
Json = str | bool | list["Json"] | dict[str, "Json"] | None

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


def values(blocks: Iterable[str], name: str) -> Iterator[list[str]]:
    """Yield the field's text in the records of each block of lines. A missing value is "".

    Raises ValueError if a line is malformed.
    """
    line_number = 1
    for block in blocks:
        lines = block.split("\n")
        if texts := _texts(lines, name, line_number):
            yield texts
        line_number += len(lines)


def _texts(lines: list[str], name: str, first_number: int) -> list[str]:
    """Return the field's text on each line that is not blank. Raises ValueError like `values`."""
    keys = name.split(".")
    texts = []
    for index, decoded_in_bulk in enumerate(_decode_all(lines)):
        try:
            # Decoding in bulk is faster, but only reliable if it gave one value for this line.
            records = decoded_in_bulk if len(decoded_in_bulk) == 1 else _decode(lines[index])

            for record in records:  # there is one, or none if the line is blank
                if not isinstance(record, dict):
                    raise ValueError("It is not an object.")

                # Usually, the field is a top-level string. Otherwise, search lists and objects.
                text = record.get(name)
                if not isinstance(text, str):
                    text = " ".join(_items(_matches(record, keys)))
                texts.append(text if text.isascii() else _without_surrogates(text))
        except (ValueError, RecursionError) as error:
            number = first_number + index
            raise ValueError(f"The record on line {number} is invalid: {error}") from None
    return texts


def _decode_all(lines: list[str]) -> list[list[Json]]:
    """Return a list of the values on each line, or only empty lists if that is not possible.

    Short lines take half as long to decode in a single call.
    """
    if len(lines[0]) < CHUNK:  # Only a block's first line can be longer.
        with suppress(ValueError, RecursionError):
            # Turn each line into an array, and put them all in one outer array.
            arrays: list[list[Json]] = _DECODER.decode("[[" + "],\n[".join(lines) + "]]")
            if len(arrays) == len(lines):
                return arrays
    return [[]] * len(lines)


def _decode(line: str) -> list[Json]:
    """Return a list with the line's value, which is empty if the line is blank."""
    content = line.lstrip("\ufeff \t\r\v\f")
    return [_DECODER.decode(content)] if content else []


def _without_surrogates(text: str) -> str:
    try:
        text.encode()
    except UnicodeEncodeError:
        return re.sub("[\ud800-\udfff]", "\ufffd", text)
    return text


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
