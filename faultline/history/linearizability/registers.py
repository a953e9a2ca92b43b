"""Check one register for linearizability, and explain any violation.

faultline has its own checker because Porcupine needs Go and Knossos needs Java. It uses zones.py if
the values are unique. Otherwise, it falls back to search.py, which can time out.
"""

from __future__ import annotations

import heapq
import json
import math
from bisect import bisect_right
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from faultline.history.findings import Finding
from faultline.history.linearizability.register_steps import (
    EMPTY,
    RegisterStep,
    effect,
    steps_of,
    timed,
)
from faultline.history.linearizability.search import Search
from faultline.history.linearizability.zones import Zones
from faultline.history.operation import FAIL, Operation, by_begin, by_end, canonical, shortened
from faultline.history.shrinking import shrink
from faultline_common.wording import plural

#: A function that returns a non-linearizable subset of the given steps, or [].
Checker = Callable[[Sequence[RegisterStep]], Sequence[RegisterStep]]
#: Up to this many steps can be shrunk quickly in any order.
FEW = 20


def check_register(name: str, operations: Sequence[Operation], deadline: float) -> Finding | None:
    """Return None if a register's operations are linearizable, or a finding otherwise.

    Failed operations are only used to explain violations. ``deadline`` is a `time.monotonic`
    timestamp. A violation found before the deadline is always reported, even if there is no time
    left to shrink it to a minimal example.
    """
    remedy = "increase the time limit"
    try:
        steps = list(steps_of(operations, deadline))
        certain = [step for step in timed(steps, deadline) if step.ended < math.inf]
        if not any(step.expects for step in certain):
            return None
        zones = Zones(steps, deadline)
        checker: Checker = zones.conflict
        part = checker(certain)
        if not part and zones.repeated:
            remedy = "use a unique value for each write"
            checker = Search(steps, deadline).conflict
            part = checker(certain)
    except (TimeoutError, MemoryError) as error:
        resource = "time" if isinstance(error, TimeoutError) else "memory"
        count = plural(len(operations), "operation")
        reason = f"ran out of {resource} while checking {count} on {name!r} ({remedy})"
        return Finding.unknown(reason)
    if not part:
        return None
    # A register that reads as empty has lost all its updates. Include the last one to show when.
    emptied = max((step.began for step in part if step.expects in EMPTY), default=-math.inf)
    lost = (step for step in certain if step.ended < emptied and step.makes)
    part = [*part, *heapq.nlargest(1, lost, key=by_end)]
    part = _smallest([s for s in _with_writes(part, steps) if s.ended < math.inf], checker)
    return _invalid(name, _earliest(part, certain, checker), steps, operations)


def _smallest(part: Sequence[RegisterStep], checker: Checker) -> Sequence[RegisterStep]:
    """Shrink a non-linearizable set of steps until it is minimal or time runs out."""

    def fails(kept: Sequence[RegisterStep], fewer: Sequence[RegisterStep]) -> bool:
        nonlocal part
        if is_refuted := bool(checker([*kept, *fewer])):
            part = [*kept, *fewer]
        return is_refuted

    with suppress(TimeoutError, MemoryError):
        if len(part) <= FEW:  # drop reads first, because each read is shown with its write
            changes = [step for step in part if step.makes]
            shrink([step for step in part if not step.makes], partial(fails, changes))
        shrink(sorted(part, key=by_begin), partial(fails, []))
    return part


def _earliest(
    part: Sequence[RegisterStep], certain: Sequence[RegisterStep], checker: Checker
) -> Sequence[RegisterStep]:
    """If ``part`` ends with a stale read, replace it with the first read that was just as stale.

    A value can stay stale for a long time, and the cause is easier to see where that began.
    """
    *rest, last = sorted(part, key=by_begin)
    if last.makes or not rest:
        return part
    same = (step for step in certain if (step.expects, step.makes) == (last.expects, ""))
    reads = sorted(
        (step for step in same if rest[-1].ended < step.began < last.began), key=by_begin
    )
    with suppress(TimeoutError, MemoryError):
        if reads and checker([*rest, reads[0]]):
            return _smallest([*rest, reads[0]], checker)
    return part


def _with_writes(part: Sequence[RegisterStep], steps: Sequence[RegisterStep]) -> list[RegisterStep]:
    """Return the steps in ``part``, plus the writes whose values they observed.

    If a value was written several times, choose the last write that started before the observing
    step ended. If none had started by then, choose the first write.
    """
    makers: dict[str, list[RegisterStep]] = {step.expects: [] for step in part if step.expects}
    for maker in sorted([step for step in steps if step.makes in makers], key=by_begin):
        makers[maker.makes].append(maker)
    found = list(part)
    for step in part:
        if writes := makers.get(step.expects):
            found.append(writes[max(0, bisect_right(writes, step.ended, key=by_begin) - 1)])
    return list(dict.fromkeys(found))


def _invalid(
    name: str,
    part: Sequence[RegisterStep],
    steps: Sequence[RegisterStep],
    operations: Sequence[Operation],
) -> Finding:
    """Build the verdict for non-linearizable steps, including the related writes for context."""
    shown = sorted(_with_writes(part, steps), key=by_begin)
    witness = [operations[step.operation] for step in shown]
    reason = (
        f"these {len(shown):,} of {len(operations):,} operations on {name!r} are not linearizable"
    )
    written = {step.makes: step.began for step in reversed(shown)}
    unwritten = [s for s in part if s.expects and written.get(s.expects, math.inf) > s.ended]
    if unwritten:
        # An empty value may be the initial value, so only its timing can be wrong.
        step = min(unwritten, key=lambda step: (step.expects in EMPTY, -step.began))
        cause, source = _cause(step, steps, operations)
        if source or step.expects not in EMPTY:
            reason = f"{name!r} held {shortened(step.expects)}, which {cause}"
            witness += [source] if source and source not in witness else []
    return Finding.violation("not-linearizable", reason, sorted(witness, key=by_begin))


def _cause(
    step: RegisterStep, steps: Sequence[RegisterStep], operations: Sequence[Operation]
) -> tuple[str, Operation | None]:
    """Explain why a step observed a value that had not been written.

    Return the explanation and the write that probably caused the problem (None if unknown).
    """
    for one in operations:
        if one.result == FAIL and one.began <= step.ended and effect(one)[1] == step.expects:
            return f"was only written by a failed {one.kind}", one
    retyped = {canonical(step.expects)}
    with suppress(ValueError, RecursionError):
        if isinstance(value := json.loads(step.expects), str):
            retyped = {canonical(json.loads(value))}
    for other in steps:
        if other.makes in retyped and other.began <= step.ended:
            cause = f"had not been written ({shortened(other.makes)} has a different type)"
            return cause, operations[other.operation]
    if any(other.ended < step.began and other.makes for other in steps):
        return "had not been written", None
    return "had not been written (if it is the initial value, record it as a write first)", None
