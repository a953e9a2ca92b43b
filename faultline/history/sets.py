"""Judge one set. Pure.

Jepsen's checkers `set` and `set-full` ask the same (https://github.com/jepsen-io/jepsen).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from operator import attrgetter

from faultline.history.operation import FAIL, OK, Operation, shortened
from faultline.history.values import canonical
from faultline.history.verdict import INVALID, UNKNOWN, Verdict
from provision.reporting.formats import plural


def judge_set(name: str, operations: Sequence[Operation]) -> Verdict | None:
    """Return None if the set is valid.

    No read has an element more often than it was added. An element whose add was acknowledged, or
    that a read has shown, is in the final reads. A client's last read is final if it began after
    the last add had ended, so a client may poll until the set converges.
    """
    adds: dict[str, list[Operation]] = defaultdict(list)
    for add in operations:
        if add.kind == "add":
            adds[canonical(add.value)].append(add)
    answered = sorted((one for one in operations if one.result == OK), key=attrgetter("ended"))
    changes = (one for one in operations if one.kind == "add" and one.result != FAIL)
    until = max((add.ended for add in changes), default=0)
    finals = {one.process: one for one in answered if one.kind == "read_all" and one.began > until}
    known: dict[str, Operation] = {}  # with the first operation that knew the element
    for one in answered:
        if one.kind == "add":
            known.setdefault(canonical(one.value), one)
            continue
        if not isinstance(one.value, list | dict | None):
            value = shortened(repr(one.value))
            reason = f"a read of {name} returned {value} (`value` must be a collection of elements)"
            return Verdict(UNKNOWN, reason)
        elements = Counter(map(canonical, one.value or ()))
        for text, times in elements.items():
            if times > 1 or text not in known:
                error = _surplus(name, one, text, times, adds.get(text, ()))
                if error is not None:
                    return error
        if finals.get(one.process) is one:
            before = {text: first for text, first in known.items() if first.ended < one.began}
            if lost := sorted(before.keys() - elements):
                reason = (
                    f"{name} lost {len(lost):,} of {plural(len(before), 'acknowledged element')},"
                    f" including {shortened(lost[0])}, and contains"
                    f" {plural(len(elements.keys() - before), 'unacknowledged element')}"
                )
                firsts = [before[text] for text in lost]
                return Verdict(INVALID, reason, (firsts[0], one), lost=tuple(firsts))
        for text in elements:
            known.setdefault(text, one)
    return None if finals else Verdict(UNKNOWN, f"{name} was not read after its last add")


def _surplus(
    name: str, read: Operation, text: str, times: int, adds: Sequence[Operation]
) -> Verdict | None:
    """Return an error if a read has an element more often than its adds explain."""
    possible = sum(add.result != FAIL and add.began <= read.ended for add in adds)
    if times <= possible:
        return None
    reason = f"{name} contains {shortened(text)}, which had not been added"
    if possible:
        reason = f"{name} contains {times:,} copies of {shortened(text)}, more than were added"
    return Verdict(INVALID, reason, tuple(sorted([*adds[:3], read], key=attrgetter("began"))))
