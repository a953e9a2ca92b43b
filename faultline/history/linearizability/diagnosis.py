"""Turn a conflict into a violation, and name its cause if a value appeared from nowhere."""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from faultline.history.findings import Finding
from faultline.history.linearizability import register_messages as messages
from faultline.history.linearizability.register_steps import EMPTY, Register, RegisterStep, effect
from faultline.history.operation import FAIL, Operation, by_begin
from faultline.history.values import canonical

NOT_LINEARIZABLE = "not-linearizable"


class _UnwrittenValue(NamedTuple):
    """A value that a step observed before any update had started to store it."""

    value: str
    observer: RegisterStep


class _Cause(NamedTuple):
    """An explanation, and the update that is probably to blame, if there is one."""

    reason: str
    culprit: Operation | None = None


def diagnose(register: Register, conflict: Sequence[RegisterStep]) -> Finding:
    """Report a conflict. The witness also has the updates whose values the conflict observed."""
    steps = sorted(register.with_sources(conflict), key=by_begin)
    witness = [register.operations[step.index] for step in steps]

    unwritten = _unwritten_value(conflict, steps)
    cause = None if unwritten is None else _cause_of(unwritten, register)
    if cause is None:
        reason = messages.not_linearizable(register.name, len(steps), len(register.operations))
        return Finding.violation(NOT_LINEARIZABLE, reason, witness)

    if cause.culprit is not None and cause.culprit not in witness:
        witness.append(cause.culprit)
        witness.sort(key=by_begin)
    return Finding.violation(NOT_LINEARIZABLE, cause.reason, witness)


def _unwritten_value(
    conflict: Sequence[RegisterStep], steps_by_begin: Sequence[RegisterStep]
) -> _UnwrittenValue | None:
    """Return a value that the conflict observed before any update stored it, or else None.

    If there are several, choose the one that was observed last, preferring one that is not empty.
    """
    first_stored: dict[str | None, float] = {}
    for step in steps_by_begin:
        first_stored.setdefault(step.stores, step.began)

    unwritten = []
    for step in conflict:
        if step.expects and step.ended < first_stored.get(step.expects, math.inf):
            unwritten.append(_UnwrittenValue(step.expects, observer=step))

    not_empty = [candidate for candidate in unwritten if candidate.value not in EMPTY]
    preferred = not_empty or unwritten
    return max(preferred, key=lambda candidate: candidate.observer.began, default=None)


def _cause_of(unwritten: _UnwrittenValue, register: Register) -> _Cause | None:
    """Explain where an unwritten value came from. Return None if it may be the initial value."""
    name = register.name
    value, observer = unwritten
    if failed := _failed_update(unwritten, register):
        return _Cause(messages.value_of_failed_update(name, value, failed.kind), failed)

    lookalikes = _in_other_types(value)
    for step in register.steps:
        if step.stores and step.stores in lookalikes and step.began <= observer.ended:
            reason = messages.value_of_other_type(name, value, step.stores)
            return _Cause(reason, register.operations[step.index])

    if value in EMPTY:
        return None  # only its timing is wrong
    was_updated_before = any(step.stores and step.ended < observer.began for step in register.steps)
    if was_updated_before:
        return _Cause(messages.unwritten_value(name, value))
    return _Cause(messages.unwritten_first_value(name, value))


def _failed_update(unwritten: _UnwrittenValue, register: Register) -> Operation | None:
    """Return an update that could have stored the value, but was recorded as failed."""
    for operation in register.operations:
        if operation.result == FAIL and operation.began <= unwritten.observer.ended:
            _, stores = effect(operation)
            if stores == unwritten.value:
                return operation
    return None


def _in_other_types(value: str) -> set[str]:
    """Return what a value looks like after a conversion to or from a string, such as 5 for "5"."""
    with suppress(ValueError, RecursionError):
        decoded = json.loads(value)
        if isinstance(decoded, str):
            return {canonical(json.loads(decoded))}
    return {canonical(value)}
