"""Check a set for lost or unexpected elements.

This corresponds to Jepsen's `set` and `set-full` checkers (https://github.com/jepsen-io/jepsen).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from operator import attrgetter

from faultline.history.operation import FAIL, OK, Operation, shortened
from faultline.history.values import canonical
from faultline.history.verdict import INVALID, UNKNOWN, Verdict
from provision.reporting.formats import plural


def check_set(name: str, operations: Sequence[Operation]) -> Verdict | None:
    """Return None if the operations on a set are consistent, or a verdict otherwise.

    No read may contain more copies of an element than were added. Each client's last read must also
    contain every acknowledged or observed element, provided that the read started after all `add`
    operations had finished. Earlier reads may be incomplete, so clients can poll until the set
    converges.
    """
    adds: dict[str, list[Operation]] = defaultdict(list)
    for add in operations:
        if add.kind == "add":
            adds[canonical(add.value)].append(add)
    answered = sorted((one for one in operations if one.result == OK), key=attrgetter("ended"))
    changes = (one for one in operations if one.kind == "add" and one.result != FAIL)
    until = max((add.ended for add in changes), default=0)
    finals = {one.process: one for one in answered if one.kind == "read_all" and one.began > until}
    known: dict[str, Operation] = {}  # the first operation that confirmed each element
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
    return (
        None
        if finals
        else Verdict(UNKNOWN, f"{name} was not read after the last element was added")
    )


def _surplus(
    name: str, read: Operation, text: str, times: int, adds: Sequence[Operation]
) -> Verdict | None:
    """Return an invalid verdict if a read contains more copies of an element than were added."""
    possible = sum(add.result != FAIL and add.began <= read.ended for add in adds)
    if times <= possible:
        return None
    reason = f"{name} contains {shortened(text)}, which had not been added"
    if possible:
        reason = f"{name} contains {times:,} copies of {shortened(text)}, more than were added"
    return Verdict(INVALID, reason, tuple(sorted([*adds[:3], read], key=attrgetter("began"))))
