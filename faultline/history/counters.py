"""Check that a replicated counter converges on the sum of its increments.

An acknowledged increment must be counted exactly once, and an unanswered one at most once. If +5
and -1 were acknowledged and +10 timed out, every replica must end at 4, or every replica at 14.

Until the final reads, a replica may be missing any of the increments, so a read can return anything
from -1 to 15.
"""

from __future__ import annotations

import math
import re
import time
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import accumulate, pairwise, takewhile

from faultline.history.circumstances import NO_RECOVERY, STOPPED_CLIENTS, Circumstances
from faultline.history.inconclusive import failed_final_reads, late_reads
from faultline.history.operation import FAIL, OK, READS, Operation, by_begin, by_end, shortened
from faultline.history.phrases import format_clients
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict
from faultline_common.wording import plural

_INTEGER = re.compile(r"\s*([-+]?[0-9]{1,100})(\.0*)?\s*")
#: Each client's reads after the last increment.
Late = Mapping[str, Sequence[Operation]]
#: Subset sum is NP-complete, so give up after processing this many gaps between possible sums.
MAX_GAPS = 500_000


def check_counter(
    name: str, operations: Sequence[Operation], given: Circumstances, deadline: float
) -> Iterator[Verdict]:
    """Yield a verdict for each problem with a counter. A valid verdict is only a caveat.

    Any of ``given.clients`` that used the counter must have a final read. ``deadline`` is a
    `time.monotonic` timestamp.
    """
    if time.monotonic() > deadline:
        yield Verdict(
            UNKNOWN, f"ran out of time before checking {name!r} (increase the time limit)"
        )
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
    yield from _disagreement(name, late, unanswered)
    yield from _missing_reads(name, operations, late, given if finals else replace(given, allow=()))
    obvious = 0, unanswered.low, unanswered.high, unanswered.low + unanswered.high
    if not unanswered.is_exact and any(read.value - total not in obvious for read in finals):
        reason = f"{name!r} has too many possible totals to check (use fewer different amounts)"
        yield Verdict(UNKNOWN, reason)
    if finals and not wrong:
        yield from _unchecked(name, operations, finals, total, unanswered)


def _unchecked(
    name: str, operations: Sequence[Operation], finals: list[Operation], total: int, sums: Sums
) -> Iterator[Verdict]:
    """Yield a caveat for each kind of error that a correct final total does not rule out."""
    low, high = total + sums.low, total + sums.high
    if low < high:  # a wide range can hide losses
        reason = f"unanswered increments allow {name!r} to end between {low:,} and {high:,}"
        yield Verdict(VALID, reason)
    amounts = [one.value for one in operations if one.kind not in READS and one.result == OK]
    if amounts and min(amounts) < 0 < max(amounts):
        yield Verdict(VALID, f"lost increments and decrements of {name!r} could have cancelled out")
    if earlier := sum(one.kind in READS and one.result == OK for one in operations) - len(finals):
        reads = plural(earlier, "earlier read")
        yield Verdict(VALID, f"only the final reads of {name!r} had to be up to date, not {reads}")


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
    what = f"a read of {one.of!r} returned" if is_read else f"{one.of!r} was incremented by"
    raise ValueError(f"{what} {shortened(repr(one.value))} (counter values must be integers)")


def _wrong_total(
    read: Operation, increments: Sequence[Operation], total: int, unanswered: Sums
) -> Verdict:
    acknowledged = sum(one.result == OK for one in increments)
    reason = (
        f"{read.of!r} ended at {read.value:,}, but the sum of"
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
    last = [max(increments, key=by_end)] if increments else []
    anomaly = "undercounted" if read.value < total else "overcounted"
    return Verdict(INVALID, reason, (*last, read), anomalies=(anomaly,))


def _out_of_bounds(
    operations: Sequence[Operation], increments: Sequence[Operation]
) -> Iterator[Verdict]:
    """Yield a verdict for the first read that is too high or too low, even for a stale replica."""
    increments = sorted(increments, key=by_begin)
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
            reason = f"{read.of!r} held {read.value:,}, but {why}"
            yield Verdict(INVALID, reason, (read,), anomalies=("unexpected",))
            return


def _disagreement(name: str, late: Late, unanswered: Sums) -> Iterator[Verdict]:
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
    reason = f"the final reads of {name!r} disagree ({values})"
    if impossible:
        yield Verdict(INVALID, reason, witness, anomalies=("diverged",))
    else:
        cause = "but an unanswered increment may have taken effect between them"
        yield Verdict(UNKNOWN, f"{reason}, {cause} (have every client wait and read again)")


def _unchanged(reads: Sequence[Operation]) -> Iterator[Operation]:
    """Return a client's reads since the value last changed, starting with its final read."""
    answered = (read for read in reversed(reads) if read.result == OK)
    return takewhile(lambda read: read.value == reads[-1].value, answered)


def _missing_reads(
    name: str, operations: Sequence[Operation], late: Late, given: Circumstances
) -> Iterator[Verdict]:
    """Yield a verdict if some replica's final value may not have been checked.

    A client needs a final read if it is listed in ``given``, or if it read the counter earlier.
    Jepsen renames a client after a timeout, so an unlisted client may also end with a timeout.
    """
    if failed := failed_final_reads(name, late):
        yield Verdict(VALID if NO_RECOVERY in given.allow else UNKNOWN, failed)
    others = sorted((one for one in operations if one.process not in late), key=by_begin)
    last_result = {one.process: one.result for one in others}
    readers = {one.process for one in others if one.kind in READS}
    required = {client for client in readers if last_result[client] in (OK, FAIL)}
    required |= last_result.keys() & given.clients
    if not late:
        yield Verdict(UNKNOWN, f"{name!r} was not read after the last increment")
    elif others:
        names = format_clients(required or last_result)
        reason = f"{names} did not read {name!r} after the last increment"
        yield Verdict(UNKNOWN if required and STOPPED_CLIENTS not in given.allow else VALID, reason)
    if len(late) == 1:  # a client that reads each replica in turn looks like one that is polling
        ((client, reads),) = late.items()
        if len({read.value for read in reads if read.result == OK}) > 1:
            reason = f"{client} read different values of {name!r} at the end, and only the last one"
            yield Verdict(VALID, f"{reason} counts (use one client per replica to compare them)")


class Sums:
    """The sums of all subsets of some integers, for use with the `in` operator.

    If there are too many to list, ``is_exact`` is False, and some impossible sums between ``low``
    and ``high`` are included. A possible sum is never left out.
    """

    def __init__(self, amounts: Sequence[int]) -> None:
        self.low = sum(amount for amount in amounts if amount < 0)
        self.high = sum(amount for amount in amounts if amount > 0)
        self._unit = math.gcd(*amounts) or 1
        # Counting up from `low`, leaving out -3 has the same effect as including +3.
        ranges = _ranges(abs(amount) // self._unit for amount in amounts)
        self.is_exact = bool(ranges)
        self._ranges = ranges or [(0, (self.high - self.low) // self._unit)]

    def __contains__(self, total: int) -> bool:
        units, remainder = divmod(total - self.low, self._unit)
        first, last = self._ranges[bisect_right(self._ranges, (units, math.inf)) - 1]
        return not remainder and first <= units <= last


def _ranges(sizes: Iterable[int]) -> list[tuple[int, int]]:
    """Return the subset sums as sorted, inclusive ranges, or [] if there are too many."""
    ranges, gaps = [(0, 0)], 0
    for size in sorted(_batches(sizes)):  # starting with the smallest leaves the fewest gaps
        gaps += len(ranges) - 1
        if gaps > MAX_GAPS:
            return []
        both = sorted(ranges + [(first + size, last + size) for first, last in ranges])
        ranges = both[:1]
        for first, last in both:
            if first > ranges[-1][1] + 1:
                ranges.append((first, last))
            elif last > ranges[-1][1]:
                ranges[-1] = ranges[-1][0], last
    return ranges


def _batches(sizes: Iterable[int]) -> Iterator[int]:
    """Combine equal sizes without changing the possible sums: ten 1s become 1, 2, 4 and 3."""
    for size, count in Counter(sizes).items():
        used = 0
        while batch := min(used + 1, count - used):
            yield batch * size
            used += batch
