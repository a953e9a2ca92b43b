"""Other ways to read the arguments of calls, which a model may have been written for.

A model gets the arguments as the clients passed them. Before a system is blamed for what follows,
`model_keys` makes sure that the cause is not a difference of type that the checkers ignore.
A model that checks results is never found valid under another reading.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from faultline.history.client_values import arguments_of, with_client_values, with_text_arguments
from faultline.history.operation import Operation
from faultline.history.typed_values import typed_copy
from faultline.history.values import canonical, plain

_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,30}")


def untyped(calls: Sequence[Operation]) -> list[Operation]:
    """Return the calls with lists for tuples, strings for bytes and so on, or [] if none change."""
    if not any(call.typed_arguments for call in calls):
        return []
    return [replace(call, typed_arguments="") for call in calls]


def decoded(calls: Sequence[Operation]) -> list[Operation]:
    """Return the calls with strings for the bytes that text clients read, or [] if none change."""
    copies = with_client_values([replace(call) for call in calls])
    changed = [
        replace(call, typed_value=call.typed_value and typed_copy(copy.value))
        for call, copy in zip(with_text_arguments(calls), copies, strict=True)
    ]
    pairs = zip(calls, changed, strict=True)
    return changed if any(old.typed_value != new.typed_value for old, new in pairs) else []


def numbered(calls: Sequence[Operation]) -> list[Operation]:
    """Return the calls with the key 1 for "1", which JSON cannot tell apart, or [] if none change.

    This only applies to plain JSON.
    """
    if any(call.typed_arguments for call in calls):
        return []
    changed = [replace(call, arguments=_with_numbered_keys(call.arguments)) for call in calls]
    pairs = zip(calls, changed, strict=True)
    return changed if any(old.arguments != new.arguments for old, new in pairs) else []


def _with_numbered_keys(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return type(value)(map(_with_numbered_keys, value))
    if not isinstance(value, dict):
        return value
    return {
        int(key) if _INTEGER.fullmatch(str(key)) else key: _with_numbered_keys(item)
        for key, item in value.items()
    }


def mixes_types(calls: Sequence[Operation]) -> bool:
    """Return True if one value was passed in two types, as when a tuple came back as a list."""
    types: dict[str, type] = {}
    for call in calls:
        for argument in arguments_of(call):
            if argument is None or isinstance(argument, int | float):
                continue
            if types.setdefault(canonical(plain(argument)), type(argument)) is not type(argument):
                return True
    return False
