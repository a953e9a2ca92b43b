"""Normalize operation values for storage and comparison."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Set
from decimal import Decimal
from json.encoder import encode_basestring_ascii
from numbers import Integral, Real
from typing import Any

_SCALARS = frozenset((str, int, float, bool, type(None)))
#: Matches the default `repr` of an object.
_ADDRESS = re.compile(r"<[^<>]* at 0x[0-9a-f]+>")


def plain(value: Any) -> Any:
    """Return a copy of a value that uses only JSON types. Iterators are consumed.

    Bytes are decoded, because clients often write strings and read back bytes. Sets become sorted
    lists, and unsupported objects are replaced by their `repr`.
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
    return None if value is ... else _scalar(value)  # `...` means that the value was never set


def _text(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return repr(value)


def _key(key: Any) -> str:
    return key if isinstance(key, str) else canonical(key)


def _scalar(value: Any) -> str | float:
    if isinstance(value, str):
        return str.__str__(value)  # for an enum, this gives the value rather than the name
    if isinstance(value, Decimal) and value.is_finite():
        if value == int(value):
            return int(value)
        # Distinct decimals must not be rounded to the same float.
        return float(value) if Decimal(str(float(value))) == value else f"{value:f}".rstrip("0")
    if isinstance(value, Real):
        return int(value) if isinstance(value, Integral) else float(value)
    return repr(value)


def canonical(value: Any) -> str:
    """Serialize a normalized value as canonical JSON.

    Values that are equal in Python, such as 1 and 1.0, produce the same text.
    """
    if type(value) is int:
        return str(value)
    if type(value) is str:
        return encode_basestring_ascii(value)
    return "null" if value is None else json.dumps(_with_integers(value), sort_keys=True)


def _with_integers(value: Any) -> Any:
    """Recursively convert booleans and whole-number floats to integers."""
    if isinstance(value, list | tuple):
        return [*map(_with_integers, value)]
    if isinstance(value, dict):
        return {key: _with_integers(item) for key, item in value.items()}
    is_whole = isinstance(value, bool) or (isinstance(value, float) and value.is_integer())
    return int(value) if is_whole else value


def address_in(value: Any) -> str:
    """Find the first default `repr`, such as `<Foo object at 0x...>`, inside a value.

    Return "" if there is none. A default `repr` is useless for comparison because it contains a
    memory address. Equal objects can have different addresses, and addresses can be reused.
    """
    if isinstance(value, str):
        return found[0] if " at 0x" in value and (found := _ADDRESS.search(value)) else ""
    return address_in(str(value)) if isinstance(value, list | dict) else ""
