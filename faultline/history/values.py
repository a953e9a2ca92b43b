"""Record the values of operations as JSON, so that they can be compared by equality later.

A history is written by many processes and may be checked long afterwards, so the checker never sees
the original objects. `plain` converts a value to JSON types. Equal values get equal records, and
different values get different ones, with these deliberate exceptions:

- Bytes equal the string that they encode, because clients often write strings and read back bytes.
- All sequences are lists, and a set is a sorted list, because few stores preserve these types.
- A decimal equals the float that has the same digits, and NaN equals itself.

A type that JSON lacks becomes a *tagged* object, such as {"<date>": "2027-01-02"}. If we do not
know what makes two objects of a type equal, the record is {"<unrecordable>": "module.Type"}.

These records are only for comparing. typed_values.py keeps the values that models and checks get.
"""

from __future__ import annotations

import dataclasses
import json
import math
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from ipaddress import IPv4Address, IPv6Address
from json.encoder import encode_basestring_ascii
from numbers import Integral, Real
from pathlib import PurePath
from types import UnionType
from typing import Any
from uuid import UUID

UNRECORDABLE = "<unrecordable>"
JSON_SCALARS = frozenset((str, int, float, bool, type(None)))
#: Two objects of one of these types are equal if `str` gives the same text for both.
_EQUAL_BY_TEXT = (date, UUID, PurePath, IPv4Address, IPv6Address)
#: Matches the default `repr` of an object, which other tools may record.
_ADDRESS = re.compile(r"<[^<>]* at 0x[0-9a-f]+>")


def plain(value: object) -> object:
    """Return a copy of a value that uses only JSON types. Iterators are consumed."""
    if type(value) in JSON_SCALARS:
        return value
    if type(value) is list:
        return _plain_list(value)
    if type(value) is dict:
        return _plain_mapping(value)
    if value is ...:  # the value was never set
        return None
    for types, convert in _CONVERSIONS:
        if isinstance(value, types):
            return convert(value)
    return _plain_object(value)


def _plain_bytes(value: bytes | bytearray | memoryview) -> object:
    try:
        return bytes(value).decode()
    except UnicodeDecodeError:
        return {"<bytes>": value.hex()}


def _plain_number(value: Real | Decimal) -> object:
    """Convert a number to an int or a float, or to a tagged fraction if neither is equal to it."""
    if isinstance(value, Integral):
        return int(value)
    if isinstance(value, Decimal) and not value.is_finite():
        return math.nan if value.is_nan() else float(value)
    if not isinstance(value, Decimal | Fraction):
        return float(value)

    exact = Fraction(value)
    if exact.denominator == 1:
        return exact.numerator
    with suppress(OverflowError):
        rounded = float(exact)
        # Accept the float's exact value, or its digits, which makes Decimal("0.1") equal to 0.1.
        if exact in (Fraction(rounded), Fraction(repr(rounded))):
            return rounded
    return {"<number>": str(exact)}  # different numbers must not be rounded to the same float


def _plain_mapping(mapping: Mapping[object, object]) -> object:
    """Convert a mapping. JSON keys are strings, so any other key, such as 1, is written "<1>"."""
    record = {}
    for key, item in mapping.items():
        plain_key = plain(key)
        if unrecordable_part(plain_key):
            return _unrecordable(key)
        name = plain_key if isinstance(plain_key, str) else f"<{canonical(plain_key)}>"
        record[name] = plain(item)
    if len(record) < len(mapping):  # it has both "a" and b"a", for example
        return _unrecordable(mapping)
    return record


def sorted_set(elements: Iterable[object]) -> object:
    """Return the record of a set that has these elements."""
    return sorted(map(plain, elements), key=_sort_key)


def _sort_key(record: object) -> tuple[float, str]:
    """Order numbers and strings as `sorted` does, so that a set equals its sorted list."""
    if isinstance(record, int | float) and -math.inf < record < math.inf:
        return record, ""
    return math.inf, f" {record}" if isinstance(record, str) else canonical(record)


def _plain_list(items: Iterable[object]) -> object:
    if type(items) is list and JSON_SCALARS.issuperset(map(type, items)):
        return items.copy()
    return [plain(item) for item in items]


def _plain_datetime(value: datetime) -> object:
    """Convert a datetime. If it has a time zone, only the instant matters."""
    try:
        return {"<datetime>": str(value if value.utcoffset() is None else value.astimezone(UTC))}
    except OverflowError, ValueError:  # it is out of range, or is the NaT of pandas
        return _unrecordable(value)


def _plain_time(value: time) -> object:
    return {"<time>": str(value)} if value.utcoffset() is None else _unrecordable(value)


def _plain_timedelta(value: timedelta) -> object:
    standard = timedelta(value.days, value.seconds, value.microseconds)
    return {"<timedelta>": str(standard if value == standard else value)}


def _plain_enum(member: Enum) -> object:
    return {f"<{_type_name(member)}>": member.name or plain(member.value)}


#: The first entry whose types match a value converts it.
_CONVERSIONS: Sequence[tuple[type | UnionType, Callable[[Any], object]]] = (
    (str, str.__str__),  # for an enum, this gives the value rather than the name
    (bytes | bytearray | memoryview, _plain_bytes),
    (Real | Decimal, _plain_number),
    (Mapping, _plain_mapping),
    (Set, sorted_set),
    (Sequence | Iterator, _plain_list),
    (datetime, _plain_datetime),
    (time, _plain_time),
    (timedelta, _plain_timedelta),
    (Enum, _plain_enum),
)


def _plain_object(value: object) -> object:
    for known_type in _EQUAL_BY_TEXT:
        if isinstance(value, known_type):
            return {f"<{known_type.__name__}>": str(value)}
    if (fields := compared_fields(value)) is not None:
        return {f"<{_type_name(value)}>": plain(fields)}
    if hasattr(type(value), "tolist"):  # an array or a scalar from NumPy
        return plain(value.tolist())  # type: ignore[attr-defined]
    if isinstance(value, Collection) and type(value).__eq__ is object.__eq__:  # dict.values(), say
        return _plain_list(value)
    return _unrecordable(value)


def compared_fields(value: object) -> dict[str, object] | None:
    """Return the fields that `==` compares for a dataclass, or None for any other value."""
    if not dataclasses.is_dataclass(value):
        return None
    code = getattr(type(value).__eq__, "__code__", None)
    if code is None or code.co_filename != "<string>":  # `dataclass` did not generate this __eq__
        return None
    fields = dataclasses.fields(value)
    return {field.name: getattr(value, field.name) for field in fields if field.compare}


def _unrecordable(value: object) -> object:
    return {UNRECORDABLE: _type_name(value)}


def _type_name(value: object) -> str:
    return f"{type(value).__module__}.{type(value).__qualname__}".removeprefix("builtins.")


def is_tagged(record: object) -> bool:
    """Return True if a record stands for an object that JSON lacks, rather than for a mapping."""
    if not isinstance(record, dict) or len(record) != 1:
        return False
    (key,) = record
    return bool(key.startswith("<") and key.endswith(">"))


def unrecordable_part(record: object) -> str:
    """Name the first part of a record that cannot be compared, or return "" if there is none."""
    if isinstance(record, str):
        match = _ADDRESS.search(record) if " at 0x" in record else None
        return match[0] if match else ""
    if isinstance(record, dict):
        if UNRECORDABLE in record:
            return f"a value of type {record[UNRECORDABLE]}"
        items = [*record.keys(), *record.values()]
    elif isinstance(record, list):
        items = record
    else:
        return ""

    for item in items:
        if type(item) is int:
            continue  # this saves a call for each element of a large set
        if part := unrecordable_part(item):
            return part
    return ""


def canonical(record: object) -> str:
    """Serialize a record so that records that are equal, such as 1 and 1.0, have the same text."""
    if type(record) is int:
        return str(record)
    if type(record) is str:
        return encode_basestring_ascii(record)
    if record is None:
        return "null"
    return json.dumps(_with_integers(record), sort_keys=True)


def _with_integers(record: object) -> object:
    """Recursively convert booleans and whole-number floats to integers."""
    if isinstance(record, list | tuple):
        return [_with_integers(item) for item in record]
    if isinstance(record, dict):
        return {key: _with_integers(item) for key, item in record.items()}
    if isinstance(record, bool) or (isinstance(record, float) and record.is_integer()):
        return int(record)
    return record
