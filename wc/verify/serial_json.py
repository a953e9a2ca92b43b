"""Read one field of JSON Lines for `verify`, using only Python's json module."""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any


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


def values(lines: Iterable[str], name: str) -> Iterator[str]:
    """Yield the field's text in each record, or "" if it has none.

    Raises ValueError if a line is malformed.
    """
    constants = {"NaN": None, "Infinity": "Infinity", "-Infinity": "-Infinity"}
    decoder = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=constants.get)
    for number, line in enumerate(lines, 1):
        if content := line.lstrip("\ufeff \t\r\v\f"):
            try:
                text = " ".join(_items(_field(decoder.decode(content), name.split("."))))
            except (ValueError, RecursionError) as error:
                raise ValueError(f"The record on line {number} is invalid: {error}") from None
            yield text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def _field(record: Any, keys: list[str]) -> Any:
    if not isinstance(record, dict):
        raise ValueError("It is not an object.")
    while keys and isinstance(record, dict):
        if (value := record.get(".".join(keys))) is not None:
            return value
        record = record.get(keys.pop(0))
    return None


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
