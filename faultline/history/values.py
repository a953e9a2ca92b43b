"""The values of operations: how they are stored, and when two are equal."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Set
from decimal import Decimal
from json.encoder import encode_basestring_ascii
from numbers import Integral, Real
from typing import Any

_SCALARS = frozenset((str, int, float, bool, type(None)))
#: In the `repr` of an object that defines none.
_ADDRESS = re.compile(r"<[^<>]* at 0x[0-9a-f]+>")


def plain(value: Any) -> Any:
    """Return a copy of a value that has only the types of JSON. It uses up an iterator.

    Bytes become text, as clients read bytes where they wrote text. A set becomes a sorted list, and
    an object of another type its `repr`.
    """
    if type(value) in _SCALARS:
        return value
    if isinstance(value, bytes | bytearray | memoryview):
        return _text(bytes(value))
    if isinstance(value, Mapping):
        return {_key(plain(key)): plain(item) for key, item in value.items()}
    if isinstance(value, Set):
        return sorted(map(plain, value), key=canonical)
    if isinstance(value, Collection | Iterator) and not isinstance(value, str):
        return [*map(plain, value)]
    return None if value is ... else _scalar(value)  # `...`: nobody has set it


def _text(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return repr(value)


def _key(key: Any) -> str:
    return key if isinstance(key, str) else canonical(key)


def _scalar(value: Any) -> str | float:
    if isinstance(value, str):
        return str.__str__(value)  # of an enumeration its value, not its name
    if isinstance(value, Decimal) and value.is_finite():
        if value == int(value):
            return int(value)
        # Two decimals must not become one float.
        return float(value) if Decimal(str(float(value))) == value else f"{value:f}".rstrip("0")
    if isinstance(value, Real):
        return int(value) if isinstance(value, Integral) else float(value)
    return repr(value)


def canonical(value: Any) -> str:
    """Return a plain value as JSON: the same text for values that Python calls equal."""
    if type(value) is int:
        return str(value)
    if type(value) is str:
        return encode_basestring_ascii(value)
    return "null" if value is None else json.dumps(_with_integers(value), sort_keys=True)


def _with_integers(value: Any) -> Any:
    """Return a plain value with 1 for each 1.0 and True."""
    if isinstance(value, list | tuple):
        return [*map(_with_integers, value)]
    if isinstance(value, dict):
        return {key: _with_integers(item) for key, item in value.items()}
    is_whole = isinstance(value, bool) or (isinstance(value, float) and value.is_integer())
    return int(value) if is_whole else value


def address_in(value: Any) -> str:
    """Return the part of a plain value that is an object's address in memory, or "".

    Equal objects have different addresses, and different objects may have the same in turn.
    """
    if isinstance(value, str):
        return found[0] if " at 0x" in value and (found := _ADDRESS.search(value)) else ""
    return address_in(str(value)) if isinstance(value, list | dict) else ""
