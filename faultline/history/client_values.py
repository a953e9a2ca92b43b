"""Give models and checks the values of a history as the clients had them.

There is one exception. Stores such as Redis return b"x" for "x", and the two count as equal. So if
the clients work with strings, the bytes that they get from the system are turned back into strings.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from faultline.history.arguments import restored
from faultline.history.operation import CALL, READS, Operation
from faultline.history.typed_values import CannotRestore, restore, typed_copy
from faultline.history.values import is_tagged

#: A typed copy only contains bytes if it contains this text.
_BYTES = '["bytes",'


def with_client_values(operations: Sequence[Operation]) -> Iterator[Operation]:
    """Yield the operations, after replacing their compared values with the clients' own."""
    convert_bytes = _as_text if _clients_use_text(operations) else bytes
    for operation in operations:
        if operation.typed_value:
            with suppress(CannotRestore):
                operation.value = restore(operation.typed_value, convert_bytes)
        if operation.typed_arguments:
            with suppress(CannotRestore):
                operation.arguments = tuple(restore(operation.typed_arguments, convert_bytes))
        yield operation


def with_text_arguments(calls: Sequence[Operation]) -> Sequence[Operation]:
    """Return the calls, with strings for the bytes that clients who use text have passed back."""
    if not any(_BYTES in call.typed_arguments for call in calls) or not _clients_use_text(calls):
        return calls
    return [_with_text(call) for call in calls]


def _with_text(call: Operation) -> Operation:
    if _BYTES in call.typed_arguments:
        with suppress(CannotRestore):
            arguments = restore(call.typed_arguments, _as_text)
            return replace(call, typed_arguments=typed_copy(arguments))
    return call


def arguments_of(call: Operation) -> Sequence[object]:
    """Return a new copy of what a client passed to a call. Raises CannotRestore on failure."""
    if call.typed_arguments:
        arguments: Sequence[object] = restore(call.typed_arguments)
        return arguments
    return [restored(argument) for argument in call.arguments]


def _as_text(data: bytes) -> object:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def _clients_use_text(operations: Sequence[Operation]) -> bool:
    """Return True if the clients send strings, and no bytes except those that they have read."""
    first_sent: dict[bytes, float] = {}
    for operation in operations:
        copy = operation.typed_arguments if _has_result(operation) else operation.typed_value
        for data in _bytes_in(copy):
            first_sent[data] = min(operation.began, first_sent.get(data, math.inf))

    for operation in filter(_has_result, operations):
        if not first_sent:
            break
        for data in _bytes_in(operation.typed_value):
            if operation.ended < first_sent.get(data, -math.inf):
                del first_sent[data]

    return not first_sent and any(map(_sends_a_string, operations))


def _has_result(operation: Operation) -> bool:
    return operation.kind == CALL or operation.kind in READS


def _bytes_in(copy: str) -> list[bytes]:
    found: list[bytes] = []
    if _BYTES in copy:
        with suppress(CannotRestore):
            restore(copy, found.append)
    return found


def _sends_a_string(operation: Operation) -> bool:
    return _has_string(operation.arguments if _has_result(operation) else operation.value)


def _has_string(record: object) -> bool:
    if isinstance(record, dict):
        if all(isinstance(key, str) for key in record) and is_tagged(record):
            return False
        names = [key for key in record if not str(key).startswith("<")]
        record = [*names, *record.values()]
    if isinstance(record, list | tuple):
        return any(map(_has_string, record))
    return isinstance(record, str)
