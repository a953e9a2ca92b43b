"""Judge one register."""

from __future__ import annotations

import json
import math
from collections.abc import Sequence

from faultline.history.operation import FAIL, OK, Operation, shortened
from faultline.history.search import Step, impossible
from faultline.history.values import canonical
from faultline.history.verdict import INVALID, UNKNOWN, Verdict


def judge_register(name: str, operations: Sequence[Operation], deadline: float) -> Verdict | None:
    """Return None if the register is valid. Operations that failed help to explain an error."""
    steps = []
    for number, one in enumerate(operations):
        is_certain = one.result == OK
        old, new = one.value if one.kind == "swap" else (one.value, one.value)
        expects = None if one.kind == "write" else canonical(old)
        makes = None if one.kind == "read" else canonical(new)
        if is_certain or (makes and one.result != FAIL):
            ended = one.ended if is_certain else math.inf
            steps.append(Step(one.began, ended, expects, makes, is_certain, number))
    if all(step.expects is None for step in steps if step.is_certain):
        return Verdict(UNKNOWN, f"{name} was written, but no read of it succeeded")
    try:
        part = sorted(impossible(steps, deadline), key=lambda step: step.began)
    except TimeoutError:
        reason = f"the time was too short for the {len(steps):,} operations on {name}"
        return Verdict(UNKNOWN, f"{reason}: give each write a value of its own")
    if not part:
        return None
    # With the writes of the values that were seen, people understand it.
    saw = {step.expects: step.began for step in part if step.expects}
    writes = {s.makes: s for s in steps if s.makes in saw and s.began < saw[s.makes]}
    shown = sorted({*part, *writes.values()}, key=lambda step: step.began)
    reason = f"no order explains these {len(shown)} of {len(steps):,} operations on {name}"
    if len(shown) == 1:
        seen = str(part[0].expects)
        reason = f"{name} had {shortened(seen)}, which nobody had written"
        for made in {step.makes for step in steps if step.makes} - {seen}:
            if str(json.loads(made)) == str(json.loads(seen)):
                reason += f": {made} is of another type"
    return Verdict(INVALID, reason, tuple(operations[step.operation] for step in shown))
