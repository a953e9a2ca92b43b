"""Rules for a register. Its operations must be linearizable."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import replace

from faultline.history import messages
from faultline.history.circumstances import Circumstances, kill_time
from faultline.history.findings import Finding, apply_all
from faultline.history.key_history import Key
from faultline.history.linearizability.registers import check_register
from faultline.history.operation import FAIL, OK, REGISTERS, Operation, by_begin, by_end
from faultline.history.values import canonical


class RegisterKey(Key):
    kinds = REGISTERS

    def check(self) -> list[Finding]:
        return apply_all(REGISTER_RULES, self)

    def has_observed_update(self) -> bool:
        """Return True if a swap succeeded, or a read returned a value that an update had stored."""
        if any(update.kind == "swap" for update in self.acknowledged):
            return True  # a successful swap has observed a value, as a read does

        first_written: dict[str, float] = {}
        for update in sorted(self.updates, key=by_begin):
            first_written.setdefault(_value_after(update), update.began)

        for read in self.reads:
            written_at = first_written.get(_value_after(read), math.inf)
            if written_at <= read.ended:
                return True
        return False

    def unexplained_swap_failures(self) -> list[Operation]:
        """Return the swaps since the last successful one that failed despite a matching value."""
        swaps = [operation for operation in self.operations if operation.kind == "swap"]
        last_success = max((swap.ended for swap in swaps if swap.result == OK), default=-math.inf)
        failures = [swap for swap in swaps if swap.result == FAIL and swap.began > last_success]
        if not failures:
            return []

        # A failed swap says nothing about the register's value, so compare with everything else.
        others = [use for use in self.operations if use.kind != "swap" or use.result != FAIL]
        others.sort(key=by_begin)
        return [swap for swap in failures if _expected_the_current_value(swap, others)]


def register_is_not_linearizable(register: RegisterKey) -> Iterator[Finding]:
    """Report operations that no order can explain, or that the check could not finish."""
    finding = check_register(register.name, register.operations, register.deadline)
    if finding is None:
        return

    if client := _killed_in_between(finding.witness, register.circumstances):
        finding = replace(finding, reason=messages.mentioning_kill(finding.reason, client))
    yield finding


REGISTER_RULES = (register_is_not_linearizable,)


def _killed_in_between(witness: Sequence[Operation], circumstances: Circumstances) -> str:
    """Return a client that was killed between its part in a violation and the end, or ""."""
    violation_ended = max(map(by_end, witness), default=-math.inf)
    for operation in witness:
        client = circumstances.client_of(operation)
        for kill in circumstances.kills_of(client):
            if operation.began <= kill["began"] and kill_time(kill) <= violation_ended:
                return client
    return ""


def _expected_the_current_value(swap: Operation, others: Sequence[Operation]) -> bool:
    """Return True if the operation just before a swap left the value that the swap expected."""
    started = bisect_right(others, swap.ended, key=by_begin)
    if not started:
        return False
    previous = others[started - 1]
    has_finished = previous.result == OK and previous.ended <= swap.began
    return has_finished and _value_after(previous) == canonical(swap.value[0])


def _value_after(operation: Operation) -> str:
    return canonical(operation.value[1] if operation.kind == "swap" else operation.value)
