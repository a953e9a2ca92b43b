"""Check that every client read a counter at the end, and that they all saw the same value."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise, takewhile
from operator import attrgetter

from faultline.history import operation
from faultline.history.counters.sums import Sums
from faultline.history.final_reads import failed_final_reads, format_clients
from faultline.history.operation import OK, READS, Operation
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict

#: Each client's reads after the last increment.
Late = Mapping[str, Sequence[Operation]]


def disagreement(name: str, late: Late, unanswered: Sums) -> Iterator[Verdict]:
    """Yield a verdict if the final reads differ.

    The verdict is unknown if unanswered increments may have taken effect between the reads.
    """
    by_value: dict[int, list[Operation]] = {}
    for reads in late.values():
        if reads[-1].result == OK:
            by_value.setdefault(reads[-1].value, []).extend(_unchanged(reads))

    def can_become(old: int, new: int) -> bool:
        last_old = max(read.began for read in by_value[old])
        went_back = any(read.ended < last_old for read in by_value[new])
        return new - old in unanswered and (not went_back or old - new in unanswered)

    if not (pairs := list(pairwise(sorted(by_value)))):
        return
    impossible = [(a, b) for a, b in pairs if not can_become(a, b) and not can_become(b, a)]
    witness = tuple(by_value[value][0] for value in (impossible or pairs)[0])
    values = ", ".join(f"{read.process} read {read.value:,}" for read in witness)
    reason = f"the final reads of {name} disagree ({values})"
    if impossible:
        yield Verdict(INVALID, reason, witness)
    else:
        cause = "but an unanswered increment may have taken effect between them"
        yield Verdict(UNKNOWN, f"{reason}, {cause} (have every client wait and read again)")


def _unchanged(reads: Sequence[Operation]) -> Iterator[Operation]:
    """Return a client's reads since the value last changed, starting with its final read."""
    answered = (read for read in reversed(reads) if read.result == OK)
    return takewhile(lambda read: read.value == reads[-1].value, answered)


def missing_reads(
    name: str, operations: Sequence[Operation], late: Late, clients: Sequence[str]
) -> Iterator[Verdict]:
    """Yield a verdict if some replica's final value may not have been checked.

    A client needs a final read if it is listed in ``clients``, or if it read the counter earlier.
    Jepsen renames a client after a timeout, so an unlisted client may also end with a timeout.
    """
    if failed := failed_final_reads(name, late):
        yield Verdict(UNKNOWN, failed)
    others = sorted((one for one in operations if one.process not in late), key=attrgetter("began"))
    last_result = {one.process: one.result for one in others}
    readers = {one.process for one in others if one.kind in READS}
    required = {client for client in readers if last_result[client] != operation.UNKNOWN}
    required |= last_result.keys() & clients
    if not late:
        yield Verdict(UNKNOWN, f"{name} was not read after the last increment")
    elif others:
        names = format_clients(required or last_result)
        reason = f"{names} did not read {name} after the last increment"
        yield Verdict(UNKNOWN if required else VALID, reason)
    if len(late) == 1:  # a client that reads each replica in turn looks like one that is polling
        ((client, reads),) = late.items()
        if len({read.value for read in reads if read.result == OK}) > 1:
            reason = f"{client} read different values of {name} at the end, and only the last one"
            yield Verdict(VALID, f"{reason} counts (use one client per replica to compare them)")
