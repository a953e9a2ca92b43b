"""Check the values that were read from a counter against its increments."""

from __future__ import annotations

import re
import time
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import accumulate
from operator import attrgetter

from cgroups.common.wording import plural
from faultline.history.counters.convergence import disagreement, missing_reads
from faultline.history.counters.sums import Sums
from faultline.history.final_reads import late_reads
from faultline.history.operation import FAIL, OK, READS, Operation, shortened
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict

_INTEGER = re.compile(r"\s*([-+]?[0-9]{1,100})(\.0*)?\s*")


def check_counter(
    name: str, operations: Sequence[Operation], clients: Sequence[str], deadline: float
) -> Iterator[Verdict]:
    """Yield a verdict for each problem with a counter. A valid verdict is only a caveat.

    Any of ``clients`` that used the counter must have a final read. ``deadline`` is a
    `time.monotonic` timestamp.
    """
    if time.monotonic() > deadline:
        yield Verdict(UNKNOWN, f"ran out of time before checking {name} (increase the time limit)")
        return
    try:
        operations = [*map(_with_integer, operations)]
    except ValueError as error:
        yield Verdict(UNKNOWN, str(error))
        return
    increments = [one for one in operations if one.kind not in READS and one.result != FAIL]
    total = sum(one.value for one in increments if one.result == OK)
    unanswered = Sums([one.value for one in increments if one.result != OK])
    late = late_reads(operations)
    finals = [reads[-1] for reads in late.values() if reads[-1].result == OK]
    if wrong := [read for read in finals if read.value - total not in unanswered]:
        read = max(wrong, key=lambda read: abs(read.value - total))
        yield _wrong_total(read, increments, total, unanswered)
    else:
        yield from _out_of_bounds(operations, increments)
    yield from disagreement(name, late, unanswered)
    yield from missing_reads(name, operations, late, clients)
    if not unanswered.is_exact:
        reason = f"{name} has too many possible totals to list, so only its bounds were checked"
        yield Verdict(VALID, reason)
    if finals and not wrong and unanswered.low < unanswered.high:  # a wide range can hide losses
        yield Verdict(
            VALID,
            f"unanswered increments allow {name} to end between {total + unanswered.low:,} and"
            f" {total + unanswered.high:,}",
        )
    if finals and not wrong:
        yield from _unchecked(name, operations, finals)


def _unchecked(
    name: str, operations: Sequence[Operation], finals: Sequence[Operation]
) -> Iterator[Verdict]:
    """Yield a caveat for each kind of error that a correct final total does not rule out."""
    amounts = [one.value for one in operations if one.kind not in READS and one.result == OK]
    if amounts and min(amounts) < 0 < max(amounts):
        yield Verdict(VALID, f"lost increments and decrements of {name} could have cancelled out")
    if earlier := sum(one.kind in READS and one.result == OK for one in operations) - len(finals):
        reads = plural(earlier, "earlier read")
        yield Verdict(VALID, f"only the final reads of {name} had to be up to date, not {reads}")


def is_increment_seen(operations: Sequence[Operation]) -> bool:
    """Return True if any read of a valid counter returned something other than 0."""
    reads = (one for one in operations if one.kind in READS and one.result == OK)
    return any(_with_integer(read).value for read in reads)


def _with_integer(one: Operation) -> Operation:
    """Return the operation with its value as an int. Raises ValueError if it is not an integer.

    Stores such as Redis return numbers as text, and None for a counter that does not exist.
    """
    is_read = one.kind in READS
    if type(one.value) is int or one.result == FAIL or (is_read and one.result != OK):
        return one
    if is_read and one.value is None:
        return replace(one, value=0)
    if isinstance(one.value, float) and one.value.is_integer():
        return replace(one, value=int(one.value))
    if isinstance(one.value, str) and (found := _INTEGER.fullmatch(one.value)):
        return replace(one, value=int(found[1]))
    what = f"a read of {one.of} returned" if is_read else f"{one.of} was incremented by"
    raise ValueError(f"{what} {shortened(repr(one.value))} (counter values must be integers)")


def _wrong_total(
    read: Operation, increments: Sequence[Operation], total: int, unanswered: Sums
) -> Verdict:
    acknowledged = sum(one.result == OK for one in increments)
    reason = (
        f"{read.of} ended at {read.value:,}, but the sum of"
        f" {plural(acknowledged, 'acknowledged increment')} is {total:,}"
    )
    if others := len(increments) - acknowledged:
        reason += f", and {plural(others, 'unanswered increment')}"
        low, high = total + unanswered.low, total + unanswered.high
        if low <= read.value <= high:
            reason += f" cannot account for the difference of {read.value - total:,}"
        else:
            reason += f" would only allow {low:,} to {high:,}"
    # The last increment shows how much time the replicas had to converge.
    last = [max(increments, key=attrgetter("ended"))] if increments else []
    return Verdict(INVALID, reason, (*last, read))


def _out_of_bounds(
    operations: Sequence[Operation], increments: Sequence[Operation]
) -> Iterator[Verdict]:
    """Yield a verdict for the first read that is too high or too low, even for a stale replica."""
    increments = sorted(increments, key=attrgetter("began"))
    starts = [one.began for one in increments]
    lows = [0, *accumulate(min(one.value, 0) for one in increments)]
    highs = [0, *accumulate(max(one.value, 0) for one in increments)]
    for read in (one for one in operations if one.kind in READS and one.result == OK):
        started = bisect_right(starts, read.ended)
        low, high = lows[started], highs[started]
        if not low <= read.value <= high:
            why = f"the increments so far only allow {low:,} to {high:,}"
            if not started:
                why = "it had not been incremented yet (counters start at 0)"
            yield Verdict(INVALID, f"{read.of} held {read.value:,}, but {why}", (read,))
            return
