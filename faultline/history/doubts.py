"""Find the reasons why a history without a wrong answer still proves nothing. Pure.

No rule uses the share of answers: refusals are fast, and outnumber answers in sound runs too.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from operator import attrgetter

from faultline.history.evidence import Evidence
from faultline.history.operation import FAIL, OK, READS, UNKNOWN, Operation
from faultline.history.values import canonical

#: By chance a client's last operations may have no answer, and a key's changes may all be unseen.
LAST_TRIES, UNSEEN_CHANGES = 2, 10
#: Most operations of a name that may stand for a part of a client's life.
RENAMED_TRIES = 5
#: A shorter time without answers, in seconds, is no outage.
OUTAGE_SECONDS = 0.2
#: A fault that began more seconds before the last operation is never excused.
LATE_SECONDS = 5.0


def is_heard(operation: Operation) -> bool:
    """Return True if the system answered. To refuse a swap is an answer: the value differed."""
    return operation.result == OK or (operation.result, operation.kind) == (FAIL, "swap")


def first_error(operations: Sequence[Operation]) -> str:
    """Return the first error as the end of a sentence, or ""."""
    return next((f": {one.error}" for one in operations if one.error), "")


def silent_clients(
    history: Sequence[Operation], evidence: Evidence, expected: Sequence[str]
) -> Iterator[str]:
    """Yield a sentence for each client that never had an answer.

    A name that is not ``expected`` may be less than a client. Some tests start a thread for each
    operation. Jepsen renames a client after each timeout, so a name may live within one fault.
    """
    tried: dict[str, list[Operation]] = {
        name: []
        for name, tally in evidence.clients.items()
        if not tally.answered and (sum(tally) > 1 or name in expected)
    }
    first_timeout = math.inf
    for operation in history if tried else ():
        if operation.process in tried:
            tried[operation.process].append(operation)
        if operation.result == UNKNOWN:
            first_timeout = min(first_timeout, operation.ended)
    for name, operations in tried.items():
        is_renamed = name not in expected and len(operations) <= RENAMED_TRIES
        is_renamed = is_renamed and all(one.began >= first_timeout for one in operations)
        if not operations:
            yield f"client {name} recorded no operations"
        elif not is_renamed and not any(map(is_heard, operations)):
            yield f"client {name} never got a response{first_error(operations)}"


def is_change_seen(operations: Sequence[Operation]) -> bool:
    """Return True if a swap succeeded on a key, or a read showed what was written or added."""
    made: dict[str, float] = {}
    for one in operations:
        if one.kind == "swap" and one.result == OK:
            return True
        if one.kind not in READS and one.result != FAIL:
            made.setdefault(canonical(one.value[1] if one.kind == "swap" else one.value), one.began)
    return any(
        made.get(canonical(value), math.inf) <= read.ended
        for read in operations
        if read.kind in READS and read.result == OK
        for value in ([read.value] if read.kind == "read" else read.value or ())
    )


def last_outage(operations: Sequence[Operation], unit: str) -> str:
    """Return a sentence if the operations end in an outage, or "". ``unit`` is their name.

    Faults may go on until the clients end. So an outage is excused if it is at most three times as
    long as one from which the system came back.
    """
    last = max((one.ended for one in operations if one.result == OK), default=math.inf)
    vain = [one for one in operations if one.began > last and not is_heard(one)]
    clients = {one.process for one in vain}
    if len(vain) <= min(LAST_TRIES * len(clients), len(operations) - len(vain)):
        return ""
    seconds = max(one.began for one in vain) - min(one.began for one in vain)
    earlier = _longest_outage([one for one in operations if one.ended <= last])
    if earlier >= OUTAGE_SECONDS and seconds <= 3 * earlier:
        return ""
    return f"the last {len(vain):,} {unit} got no response{first_error(vain)}"


def _longest_outage(operations: Sequence[Operation]) -> float:
    """Return the most seconds from the begin of an operation to the next answer at its end."""
    longest, since = 0.0, math.inf
    for one in sorted(operations, key=attrgetter("ended")):
        since = min(since, one.began)
        if one.result == OK:
            longest, since = max(longest, one.ended - since), math.inf
    return longest


def last_fault(history: Sequence[Operation], evidence: Evidence) -> tuple[str, str]:
    """Return (doubt, note) if nothing was answered after the last fault began. One of them is "".

    Faults may go on until the clients end. So it is only a note if earlier faults have answers
    after them, and the clients ended within twice the time that an earlier operation has taken.
    """
    if not evidence.faults:
        return "", ""
    answered = max((one.began for one in history if one.result == OK), default=-math.inf)
    first, last = evidence.faults[0], evidence.faults[-1]
    if answered >= last.began:
        return "", ""
    end = max((one.began for one in history), default=-math.inf)
    if first.began > end:
        return f"the first fault started after the last operation ({first.text})", ""
    longest = max((one.ended - one.began for one in history if one.ended < last.began), default=0)
    if answered >= first.began and end - last.began <= min(2 * longest, LATE_SECONDS):
        return "", f"the clients stopped too early to test the last fault ({last.text})"
    return f"no operation succeeded after the last fault started ({last.text})", ""
