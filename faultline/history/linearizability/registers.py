"""Decide whether one register is linearizable."""

from __future__ import annotations

from collections.abc import Sequence

from faultline.history.findings import Finding
from faultline.history.linearizability import register_messages as messages
from faultline.history.linearizability.diagnosis import diagnose
from faultline.history.linearizability.minimal_conflict import minimize
from faultline.history.linearizability.register_steps import ConflictFinder, Register
from faultline.history.linearizability.search import Search
from faultline.history.linearizability.zones import Zones
from faultline.history.operation import Operation


def check_register(name: str, operations: Sequence[Operation], deadline: float) -> Finding | None:
    """Report a register whose operations are not linearizable, or could not be checked in time.

    Failed operations are only used to explain violations. ``deadline`` is a `time.monotonic`
    timestamp. A violation found before the deadline is always reported, even if there is no time
    left to shrink it to a minimal example.
    """
    try:
        register = Register.of(name, operations, deadline)
        if not any(step.expects for step in register.acknowledged):
            return None  # writes alone fit any order
        zones = Zones(register.steps, deadline)
        violation = _find_violation(register, zones.conflict)
    except (TimeoutError, MemoryError) as error:
        return Finding.unknown(messages.history_too_long(name, len(operations), error))
    if violation or zones.finds_every_conflict:
        return violation

    # Some value was written twice, so only the slower search can rule out a conflict.
    try:
        return _find_violation(register, Search(register.steps, deadline).conflict)
    except (TimeoutError, MemoryError) as error:
        return Finding.unknown(messages.too_many_orders(name, len(operations), error))


def _find_violation(register: Register, find_conflict: ConflictFinder) -> Finding | None:
    conflict = find_conflict(register.acknowledged)
    if not conflict:
        return None
    return diagnose(register, minimize(register, conflict, find_conflict))
