"""Record the `arguments` of a call as JSON, and turn them back into objects.

Arguments are recorded like any other value (see values.py), except that decimals keep their digits.
A model gets these objects if the call has no typed copy, as in a history from another language.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Set
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from fractions import Fraction
from typing import Any
from uuid import UUID

from faultline.history.values import JSON_SCALARS, canonical, is_tagged, plain, sorted_set

#: How to restore each tagged type. A history can come from anyone, so it cannot name other types.
_CONSTRUCTORS: dict[str, Callable[[Any], object]] = {
    "<Decimal>": Decimal,
    "<number>": Fraction,
    "<UUID>": UUID,
    "<date>": date.fromisoformat,
    "<datetime>": datetime.fromisoformat,
    "<bytes>": bytes.fromhex,
}


def recorded(argument: object) -> object:
    """Return a copy of an argument that uses only JSON types."""
    return plain(_with_tagged_numbers(argument))


def _with_tagged_numbers(value: object) -> object:
    if type(value) in JSON_SCALARS:
        return value
    if isinstance(value, Decimal | Fraction):
        tag = "<Decimal>" if isinstance(value, Decimal) else "<number>"
        return {tag: str(value)}
    if isinstance(value, list | tuple):
        return [_with_tagged_numbers(item) for item in value]
    if isinstance(value, Set):
        return sorted_set(map(_with_tagged_numbers, value))
    if isinstance(value, Mapping):
        return {key: _with_tagged_numbers(item) for key, item in value.items()}
    return value


def restored(record: object) -> object:
    """Return a copy of a record, with the original objects wherever they can be restored."""
    if isinstance(record, list):
        return [restored(item) for item in record]
    if not isinstance(record, dict):
        return record

    if len(record) == 1:
        ((tag, text),) = record.items()
        if tag in _CONSTRUCTORS and isinstance(text, str):
            with suppress(ValueError, ArithmeticError):
                return _CONSTRUCTORS[tag](text)
    return {_restored_key(name): restored(item) for name, item in record.items()}


def _restored_key(name: object) -> object:
    """Turn a key such as "<1>" back into 1. Any other key stays as it is."""
    if isinstance(name, str) and name.startswith("<") and name.endswith(">"):
        with suppress(ValueError, TypeError, RecursionError):
            record = json.loads(name[1:-1])
            key = tuple(map(restored, record)) if isinstance(record, list) else restored(record)
            hash(key)
            if name == f"<{canonical(record)}>":
                return key
    return name


def unrestored_type(value: object) -> str:
    """Name the type of the first object in a value that is still only a record, or return ""."""
    if isinstance(value, dict):
        if all(isinstance(key, str) for key in value) and is_tagged(value):
            return str(next(iter(value))).strip("<>")
        value = list(value.values())
    if isinstance(value, list | tuple):
        return next(filter(None, map(unrestored_type, value)), "")
    return ""
