"""Record a value together with its types, so that a model or a check gets it back as it was.

The checkers compare the records of values.py, in which (1, b"a") is [1, "a"]. If that loses
anything, an operation also keeps a *typed copy*. This is JSON text in which everything but a scalar
is a list that starts with the name of its type: ["tuple", 1, ["bytes", "a"]].

A history can come from anyone, so restoring a copy never imports a module or calls a function that
the copy names. It only builds the types that are listed here, and the enums, named tuples and
dataclasses that the program has already defined.
"""

from __future__ import annotations

import dataclasses
import json
import sys
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Collection, ItemsView, Mapping, Set
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from fractions import Fraction
from ipaddress import IPv4Address, IPv4Interface, IPv6Address, IPv6Interface
from itertools import batched, chain
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from faultline.history.values import JSON_SCALARS, compared_fields, plain, unrecordable_part

#: The types that can be created from the result of `str`.
_FROM_TEXT: dict[str, type] = {
    "Decimal": Decimal,
    "Fraction": Fraction,
    "UUID": UUID,
    "Path": Path,
    "PurePosixPath": PurePosixPath,
    "PureWindowsPath": PureWindowsPath,
    "IPv4Interface": IPv4Interface,
    "IPv6Interface": IPv6Interface,
    "IPv4Address": IPv4Address,
    "IPv6Address": IPv6Address,
}
_BINARY: dict[str, type] = {"bytes": bytes, "bytearray": bytearray, "memoryview": memoryview}
_COLLECTIONS: dict[str, type] = {"list": list, "tuple": tuple, "set": set, "frozenset": frozenset}
_MAPPINGS: dict[str, type] = {"Counter": Counter, "OrderedDict": OrderedDict, "dict": dict}
#: The name of each of these types. A subclass comes before its base class.
_NAMES = {kind: name for name, kind in (_FROM_TEXT | _BINARY | _COLLECTIONS | _MAPPINGS).items()}
_MALFORMED = (
    ValueError,
    TypeError,
    LookupError,
    AttributeError,
    ArithmeticError,
    RecursionError,
    OSError,
)


class CannotRestore(ValueError):
    """A typed copy is malformed, or needs a class that is not defined. The message names it."""


class _CannotCopy(Exception):
    """A value contains an iterator, or an object that cannot be recorded."""


def typed_copy(value: object) -> str:
    """Return a value's typed copy, or "" if it needs none or cannot have one."""
    if value is ... or _is_json(value):
        return ""
    try:
        return json.dumps(_encoded(value), separators=(",", ":"))
    except _CannotCopy:
        return ""


def _is_json(value: Any) -> bool:
    """Return True if a value is its own record, and has no key that could be taken for a tag."""
    kind = type(value)
    if kind is dict:
        if not all(type(key) is str and key[:1] != "<" for key in value):
            return False
        value = value.values()
    elif kind is not list:
        return kind in JSON_SCALARS
    return JSON_SCALARS.issuperset(map(type, value)) or all(map(_is_json, value))


def _encoded(value: Any) -> object:
    if type(value) in JSON_SCALARS:
        return value
    if name := _NAMES.get(type(value)):
        return _encoded_as(name, value)
    if instance := _encoded_instance(value):
        return instance
    for kind, name in _NAMES.items():
        if isinstance(value, kind):
            return _encoded_as(name, value)
    return _encoded_time(value) or _encoded_other(value)


def _encoded_as(name: str, value: Any) -> list[object]:
    if name in _BINARY:
        return [name, bytes(value).decode("latin-1")]
    if name in _FROM_TEXT:
        return [name, str(value)]
    if name in _COLLECTIONS:
        return [name, *map(_encoded, value)]
    return [name, *map(_encoded, chain.from_iterable(value.items()))]


def _encoded_instance(value: Any) -> list[object] | None:
    """Encode a member of an enum, a named tuple or a dataclass. Return None for anything else."""
    place = [type(value).__module__, type(value).__qualname__]
    if isinstance(value, Enum):
        member = value.value if isinstance(value, Flag) else value.name
        equal_value = plain(value) if isinstance(value, str | int | float) else None
        return ["enum", *place, member, equal_value]
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return ["namedtuple", *place, *map(_encoded, value)]
    if (fields := compared_fields(value)) is not None:
        return ["dataclass", *place, _encoded(fields)]
    return None


def _encoded_time(value: object) -> list[object] | None:
    if isinstance(value, datetime):
        zone = value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None
        return ["datetime", value.isoformat(), value.fold, zone]
    if isinstance(value, date):
        return ["date", value.isoformat()]
    if isinstance(value, time):
        return ["time", value.isoformat(), value.fold]
    if isinstance(value, timedelta):
        return ["timedelta", value.days, value.seconds, value.microseconds]
    return None


def _encoded_other(value: Any) -> object:
    """Encode any other value as the closest built-in type, as for an array from NumPy."""
    if isinstance(value, deque):
        return ["deque", value.maxlen, *map(_encoded, value)]
    if isinstance(value, range):
        return ["range", value.start, value.stop, value.step]
    if isinstance(value, Mapping):
        return _encoded_as("dict", value)
    if isinstance(value, str | int | float):
        return plain(value)
    if hasattr(type(value), "tolist"):
        return _encoded(value.tolist())
    if isinstance(value, Collection) and not unrecordable_part(plain(value)):
        is_set = isinstance(value, Set) and not isinstance(value, ItemsView)  # maybe unhashable
        return _encoded_as("set" if is_set else "list", value)
    raise _CannotCopy


def restore(copy: str, convert_bytes: Callable[[bytes], object] = bytes) -> Any:
    """Return a new value that equals the one that was copied. Raises CannotRestore on failure.

    Each `bytes` object in the value is replaced with the result of ``convert_bytes``.
    """

    def decoded(node: Any) -> object:
        if type(node) is not list:
            return node
        name, *parts = node
        if name in _BINARY:
            data = parts[0].encode("latin-1")
            return convert_bytes(data) if name == "bytes" else _BINARY[name](data)
        return _built(name, [decoded(part) for part in parts])

    try:
        return decoded(json.loads(copy))
    except CannotRestore:
        raise
    except _MALFORMED as error:
        raise CannotRestore("A malformed value") from error


def _built(name: str, parts: list[Any]) -> object:
    if name in _COLLECTIONS:
        return _COLLECTIONS[name](parts)
    if name in _MAPPINGS:
        return _MAPPINGS[name](dict(batched(parts, 2, strict=True)))
    if name in _FROM_TEXT:
        return _FROM_TEXT[name](*parts)
    return _BUILDERS[name](*parts)


def _datetime(text: str, fold: int, zone: str | None) -> datetime:
    moment = datetime.fromisoformat(text).replace(fold=fold)
    return moment.replace(tzinfo=ZoneInfo(zone)) if zone else moment


def _enum_member(module: str, name: str, member: str | int, equal_value: object) -> object:
    kind = _defined_class(module, name)
    if kind and issubclass(kind, Flag):
        return kind(member)
    if kind and issubclass(kind, Enum) and member in kind.__members__:
        return kind[str(member)]
    if equal_value is None:
        raise CannotRestore(f"A value of type {module}.{name}")
    return equal_value


def _named_tuple(module: str, name: str, *items: object) -> object:
    kind = _defined_class(module, name)
    if kind and issubclass(kind, tuple) and len(getattr(kind, "_fields", ())) == len(items):
        return tuple.__new__(kind, items)
    return items


def _dataclass(module: str, name: str, values: Mapping[str, object]) -> object:
    """Create an instance without calling `__init__`. Fields that are not compared become None."""
    kind = _defined_class(module, name)
    if not (kind and dataclasses.is_dataclass(kind) and _compared_names(kind) == list(values)):
        raise CannotRestore(f"A value of type {module}.{name}")

    instance = object.__new__(kind)
    for field in dataclasses.fields(kind):
        object.__setattr__(instance, field.name, values.get(field.name))
    return instance


def _compared_names(kind: Any) -> list[str]:
    return [field.name for field in dataclasses.fields(kind) if field.compare]


def _defined_class(module: str, name: str) -> type[Any] | None:
    """Find a class in a module that is already imported. `getattr` could import others."""
    owner: object = sys.modules.get(module)
    for part in name.split("."):
        owner = getattr(owner, "__dict__", {}).get(part)
    if isinstance(owner, type) and not hasattr(owner, "__del__"):  # that would run automatically
        return owner
    return None


_BUILDERS: dict[str, Callable[..., object]] = {
    "datetime": _datetime,
    "date": date.fromisoformat,
    "time": lambda text, fold: time.fromisoformat(text).replace(fold=fold),
    "timedelta": timedelta,
    "deque": lambda maxlen, *items: deque(items, maxlen),
    "range": range,
    "enum": _enum_member,
    "namedtuple": _named_tuple,
    "dataclass": _dataclass,
}
