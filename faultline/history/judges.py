"""Judge the registers and sets of a history."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

from faultline.history.operation import FAIL, OK, Operation
from faultline.history.registers import judge_register
from faultline.history.values import canonical
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict

REGISTERS, SETS = ("write", "read", "swap"), ("add", "read_all")


def judge(
    history: Sequence[Operation], seconds: float = 60, kinds: Sequence[str] = REGISTERS + SETS
) -> Verdict:
    """Judge each register and set that the kinds of operations use, and return the worst verdict.

    A register is linearizable: each operation takes effect at one moment between its begin and its
    end. One whose result is unknown may do so at any later time, or never. What needs more time
    than ``seconds`` is unknown.

    A set keeps its elements: those whose add was acknowledged, or that a read has shown, are in
    each read that began after the last add had ended. Jepsen's checker `set` asks the same
    (https://github.com/jepsen-io/jepsen).
    """
    deadline = time.monotonic() + seconds
    parts: dict[tuple[bool, str], list[Operation]] = defaultdict(list)
    for operation in history:
        if operation.kind in kinds and (operation.result != FAIL or operation.kind in REGISTERS):
            parts[operation.kind in SETS, operation.of].append(operation)
    unknown, number = [], 0
    for (is_set, name), operations in sorted(parts.items(), key=lambda part: len(part[1])):
        if all(operation.result != OK for operation in operations):
            continue
        error = _set(name, operations) if is_set else judge_register(name, operations, deadline)
        if error is None:
            number += sum(operation.result != FAIL for operation in operations)
        elif error.verdict == INVALID:
            return replace(error, start=min(operation.began for operation in history))
        else:
            unknown.append(error.reason)
    if not (number or unknown) and history:
        first = next((f": {one.error}" for one in history if one.error), "")
        unknown = [f"none of {len(history):,} operations had an answer{first}"]
    if unknown or not number:
        return Verdict(UNKNOWN, "; ".join(unknown) or "there was nothing to compare")
    return Verdict(VALID, f"all answers were possible; operations: {number:,}")


def _set(name: str, operations: Sequence[Operation]) -> Verdict | None:
    """Return None if the set is valid."""
    adds = [operation for operation in operations if operation.kind == "add"]
    added, until = (
        {canonical(add.value) for add in adds},
        max((add.ended for add in adds), default=0),
    )
    known: dict[str, Operation] = {}  # with the first operation that knew the element
    is_compared = False
    for operation in sorted(operations, key=lambda operation: operation.ended):
        if operation.result != OK:
            continue
        is_read = operation.kind == "read_all"
        elements = set(map(canonical, (operation.value or ()) if is_read else [operation.value]))
        if never := elements - added:
            return Verdict(INVALID, f"{name} has {min(never)}, which nobody added", (operation,))
        if is_read and operation.began > until:
            is_compared = True
            before = {text for text, first in known.items() if first.ended < operation.began}
            if lost := before - elements:
                reason = (
                    f"{name} has lost {len(lost):,} of {len(before):,} acknowledged elements, such"
                    f" as {min(lost)}, and has {len(elements - before):,} that are not acknowledged"
                )
                return Verdict(INVALID, reason, (known[min(lost)], operation))
        for text in elements:
            known.setdefault(text, operation)
    if not is_compared:
        return Verdict(UNKNOWN, f"{name} was not read after its last add")
    return None
