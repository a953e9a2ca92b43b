"""Judges of histories, compared with every possible order of small ones."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence
from itertools import combinations, permutations
from typing import Any

from faultline.history.judges import judge
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation


def drawn(chance: random.Random) -> list[Operation]:
    """A few operations on a register, with answers that are often possible."""
    operations = []
    for number in range(chance.randint(1, 6)):
        kind = chance.choice(("write", "read", "read", "swap"))
        began = chance.randint(0, 12)
        value: Any = chance.choice((None, 1, 2, 3)) if kind == "read" else chance.choice((1, 2, 3))
        if kind == "swap":
            value = [chance.choice((None, 1, 2, 3)), value]
        result = chance.choice((OK, OK, OK, UNKNOWN, FAIL))
        times = began, began + chance.randint(1, 8)
        operations.append(Operation(f"client-{number}", kind, "x", *times, result, value))
    return operations


def is_explained(operations: Sequence[Operation]) -> bool:
    """If some order of the operations explains all answers: each order is tried."""
    certain = [o for o in operations if o.result == OK]
    unsure = [o for o in operations if o.result == UNKNOWN and o.kind != "read"]
    return any(
        is_possible(order)
        for number in range(len(unsure) + 1)
        for some in combinations(unsure, number)
        for order in permutations([*certain, *some])
    )


def is_possible(order: Sequence[Operation]) -> bool:
    value = None
    for place, operation in enumerate(order):
        for later in order[place + 1 :]:
            if later.result == OK and later.ended < operation.began:
                return False
        if operation.kind == "write":
            value = operation.value
        elif operation.kind == "read":
            if value != operation.value:
                return False
        elif value == operation.value[0]:
            value = operation.value[1]
        else:
            return False
    return True


def test_registers_are_judged_as_by_trying_every_order() -> None:
    """Expect the same verdict, and a witness that is wrong with and without any other operation."""
    verdicts: Counter[str] = Counter()
    for seed in range(3000):
        operations = drawn(random.Random(seed))
        verdict = judge(operations)
        verdicts[verdict.verdict] += 1
        assert (verdict.verdict == "invalid") == (not is_explained(operations)), (seed, operations)
        if verdict.witness:
            others = [one for one in operations if one not in verdict.witness]
            assert not any(is_explained([*verdict.witness, one]) for one in others)
            assert not is_explained(verdict.witness)
    assert min(verdicts["valid"], verdicts["invalid"]) > 400
