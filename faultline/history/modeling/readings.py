"""Other ways to read the arguments of calls, which a model may have been written for.

A model gets the arguments as the clients passed them. Before a system is blamed for what follows,
`model_keys` makes sure that the cause is not a difference of type that the checkers ignore.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from faultline.history.client_values import arguments_of
from faultline.history.modeling.checked_results import result_of
from faultline.history.operation import OK, Operation
from faultline.history.values import canonical, plain

_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,30}")


def untyped(calls: Sequence[Operation], checking_methods: set[str]) -> list[Operation]:
    """Return the calls with lists for tuples, strings for bytes and so on, or [] if none change."""
    has_typed_results = any(call.typed_value for call in calls if call.method in checking_methods)
    if not has_typed_results and not any(call.typed_arguments for call in calls):
        return []
    return [
        replace(call, typed_arguments="", typed_value="")
        if call.method in checking_methods
        else replace(call, typed_arguments="")
        for call in calls
    ]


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


def mixes_types(calls: Sequence[Operation], checking_methods: set[str]) -> bool:
    """Return True if one value was passed in two types, as when a tuple came back as a list."""
    types: dict[str, type] = {}
    for call in calls:
        arguments = list(arguments_of(call))
        if call.method in checking_methods and call.result == OK:
            arguments.append(result_of(call))
        for argument in arguments:
            if argument is None or isinstance(argument, int | float):
                continue
            if types.setdefault(canonical(plain(argument)), type(argument)) is not type(argument):
                return True
    return False
