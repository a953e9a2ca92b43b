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
    cause = _cause_of(unwritten, register) if unwritten else None
    if cause is None:
        reason = messages.not_linearizable(register.name, len(steps), len(register.operations))
        return Finding.violation(NOT_LINEARIZABLE, reason, witness)
    if cause.culprit and cause.culprit not in witness:
        witness.append(cause.culprit)
    return Finding.violation(NOT_LINEARIZABLE, cause.reason, sorted(witness, key=by_begin))


def _unwritten_value(
    conflict: Sequence[RegisterStep], steps_by_begin: Sequence[RegisterStep]
) -> _UnwrittenValue | None:
    """Return the latest unwritten value in a conflict, preferring one that is not empty."""
    # In reverse order, the earliest update of each value overwrites the later ones.
    first_stored = {step.stores: step.began for step in reversed(steps_by_begin)}
    unwritten = [
        _UnwrittenValue(step.expects, step)
        for step in conflict
        if step.expects and first_stored.get(step.expects, math.inf) > step.ended
    ]
    not_empty = [candidate for candidate in unwritten if candidate.value not in EMPTY]
    return max(not_empty or unwritten, key=lambda candidate: candidate.observer.began, default=None)


def _cause_of(unwritten: _UnwrittenValue, register: Register) -> _Cause | None:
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
        return None  # it may be the initial value, so only its timing is wrong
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
