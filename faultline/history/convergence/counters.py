"""Rules for a counter, which must converge on the sum of its increments.

A read shows only a sum, and not which increments it includes. So the rules ask whether *some*
increments have that sum (see subset_sums.py).
"""

from __future__ import annotations

import math
import re
import time
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from functools import cached_property
from itertools import compress, pairwise, takewhile

from faultline.history.circumstances import STOPPED_CLIENTS
from faultline.history.convergence import convergence_messages
from faultline.history.convergence.convergence_messages import Totals
from faultline.history.convergence.final_reads import (
    FINAL_READ_RULES,
    ReplicatedKey,
    earlier_reads_may_be_stale,
)
from faultline.history.convergence.subset_sums import SubsetSums, TooManySumsError, subsets_with_sum
from faultline.history.findings import Finding, apply_all, apply_until_first
from faultline.history.operation import COUNTERS, FAIL, OK, READS, Operation, by_begin, by_end

#: How many choices of the unanswered increments to try before giving up.
MAX_CHOICES = 200
#: A total counts as twice or half of another if it is within this fraction of it.
TOLERANCE = Fraction(1, 10)
_INTEGER = re.compile(r"\s*([-+]?[0-9]{1,100})(\.0*)?\s*")


@dataclass(eq=False)
class CounterKey(ReplicatedKey):
    kinds = COUNTERS

    def __post_init__(self) -> None:
        self.operations = [
            operation if type(operation.value) is int else _with_integer(operation)
            for operation in self.operations
        ]

    def check(self) -> list[Finding]:
        if obstacles := apply_until_first(OBSTACLE_RULES, self):
            return obstacles

        findings = list(self._check_totals())
        findings += apply_all(FINAL_READ_RULES, self)
        findings += client_never_read_the_counter(self)

        may_be_valid = all(finding.is_note or finding.waived_by for finding in findings)
        if may_be_valid:
            findings += apply_all(NOTE_RULES, self)
        return findings

    def _check_totals(self) -> Iterator[Finding]:
        """Apply the rules that search for sums, and report it if the search has to give up."""
        try:
            yield from apply_until_first(TOTAL_RULES, self)
            yield from final_totals_disagree(self)
        except TooManySumsError:
            yield from too_many_possible_totals(self)

    def has_observed_update(self) -> bool:
        return any(read.value for read in self.reads)

    @cached_property
    def unanswered(self) -> list[Operation]:
        """The increments that may or may not have taken effect, in the order that they started."""
        return sorted((update for update in self.updates if update.result != OK), key=by_begin)

    @cached_property
    def unanswered_sums(self) -> SubsetSums:
        return SubsetSums(_amounts(self.unanswered))

    @cached_property
    def totals(self) -> Totals:
        total = sum(_amounts(self.acknowledged))
        return Totals(
            acknowledged_count=len(self.acknowledged),
            unanswered_count=len(self.unanswered),
            acknowledged=total,
            lowest=total + self.unanswered_sums.low,
            highest=total + self.unanswered_sums.high,
        )

    @cached_property
    def agreed_read(self) -> Operation | None:
        """The last final read to start, or None unless all final reads have the same value."""
        if len({read.value for read in self.final_reads}) != 1:
            return None
        return max(self.final_reads, key=by_begin)

    def could_hide_doubling(self) -> bool:
        """Return True if about twice or half the final total would also have been possible.

        Suppose that 20 increments were acknowledged and 20 unanswered. A final total of 40 could be
        20 increments counted twice, and 20 could be half of 40. A total of 30 can be neither. The
        rule that reports this is in coverage_rules.py, because it compares all the counters.
        """
        if not self.unanswered or self.agreed_read is None:
            return False

        total = self.agreed_read.value
        if total == 0:
            return False
        return self._could_end_near(Fraction(total, 2)) or self._could_end_near(2 * total)

    def _could_end_near(self, total: Fraction) -> bool:
        """Return True if the unanswered increments may allow a total that is close to ``total``."""
        margin = abs(total) * TOLERANCE
        lowest_needed = math.ceil(total - margin) - self.totals.acknowledged
        highest_needed = math.floor(total + margin) - self.totals.acknowledged
        try:
            return self.unanswered_sums.has_sum_between(lowest_needed, highest_needed)
        except TooManySumsError:
            return True  # it cannot be ruled out


def time_ran_out(counter: CounterKey) -> Iterator[Finding]:
    """Report a counter that there is no time left to check."""
    if time.monotonic() > counter.deadline:
        yield Finding.unknown(convergence_messages.time_ran_out(counter.name))


def value_is_not_an_integer(counter: CounterKey) -> Iterator[Finding]:
    """Report the first amount or result that is not an integer."""
    for operation in (*counter.updates, *counter.reads):
        if type(operation.value) is not int:
            yield Finding.unknown(convergence_messages.value_is_not_an_integer(operation))
            return


def final_total_is_wrong(counter: CounterKey) -> Iterator[Finding]:
    """Report a final read that is not the acknowledged increments plus some unanswered ones."""
    acknowledged = counter.totals.acknowledged
    wrong = []
    for read in counter.final_reads:
        surplus = read.value - acknowledged
        if surplus not in counter.unanswered_sums:
            wrong.append(read)
    if not wrong:
        return

    worst_read = max(wrong, key=lambda read: abs(read.value - acknowledged))
    anomaly = "undercounted" if worst_read.value < acknowledged else "overcounted"
    reason = convergence_messages.final_total_is_wrong(worst_read, counter.totals)

    witness = [worst_read]
    if counter.updates:
        # The last increment shows how much time the replicas had to converge.
        last_increment = sorted(counter.updates, key=by_end)[-1]
        witness = [last_increment, worst_read]
    yield Finding.violation(anomaly, reason, witness)


def read_is_impossible(counter: CounterKey) -> Iterator[Finding]:
    """Report the first read that is not the sum of any increments that had been sent."""
    if read := _first_impossible_read(counter.earlier_reads, counter.updates):
        sent = [update.value for update in counter.updates if update.began <= read.ended]
        yield Finding.violation(
            "unexpected", convergence_messages.read_is_impossible(read, sent), [read]
        )


def counter_lost_what_was_read(counter: CounterKey) -> Iterator[Finding]:
    """Report a read from which no further increments could have led to the final total."""
    final_read = counter.agreed_read
    if final_read is None or not counter.unanswered:
        return

    possible_changes = SubsetSums(_amounts(counter.updates))
    preceding_reads = (read for read in counter.earlier_reads if read.ended < final_read.began)
    for read in preceding_reads:
        change = final_read.value - read.value
        if change not in possible_changes:
            reason = convergence_messages.counter_lost_what_was_read(read, final_read)
            yield Finding.violation("lost", reason, [read, final_read])
            return


def no_choice_explains_all_reads(counter: CounterKey) -> Iterator[Finding]:
    """Report a final total that contradicts an earlier read, whichever increments took effect."""
    final_read = counter.agreed_read
    if final_read is None or not counter.unanswered or not counter.earlier_reads:
        return

    impossible_reads = []
    for increments in _choices_with_total(counter, final_read.value):
        read = _first_impossible_read(counter.earlier_reads, increments)
        if read is None:
            return  # this choice explains every read
        impossible_reads.append(read)

    last_read = max(impossible_reads, key=by_end)
    if last_read.ended < final_read.began:
        reason = convergence_messages.no_choice_explains_all_reads(last_read, final_read)
        yield Finding.violation("lost", reason, [impossible_reads[0], last_read, final_read])
    else:
        # The read may have seen an increment that only took effect after the final read.
        yield Finding.unknown(convergence_messages.increment_came_late([final_read, last_read]))


def final_totals_disagree(counter: CounterKey) -> Iterator[Finding]:
    """Report final reads that differ.

    This is not a violation if unanswered increments may have taken effect between the reads.
    """
    groups = _final_reads_by_value(counter)
    if len(groups) <= 1:
        return

    for lower, higher in pairwise(groups):
        if _could_become(counter, lower, higher) or _could_become(counter, higher, lower):
            continue
        witness = [lower[0], higher[0]]
        reason = convergence_messages.final_totals_disagree(witness)
        yield Finding.violation("diverged", reason, witness)
        return

    # Unanswered increments can explain every difference.
    examples = [group[0] for group in groups[:2]]
    yield Finding.unknown(convergence_messages.increment_came_late(examples))


def too_many_possible_totals(counter: CounterKey) -> Iterator[Finding]:
    """Report that the rules above gave up, because the amounts have too many possible sums."""
    yield Finding.unknown(convergence_messages.too_many_possible_totals(counter.name))


def client_never_read_the_counter(counter: CounterKey) -> Iterator[Finding]:
    """Report the clients that only incremented a counter, whose replicas were thus not checked.

    The verdict is unknown if faultline ran any of these clients. Otherwise, it only gets a note.
    """
    clients = counter.clients_without_late_read.keys() - counter.unfinished_readers
    if not clients or not counter.final_reads:
        return

    run_by_faultline = clients & set(counter.circumstances.clients)
    if run_by_faultline:
        reason = convergence_messages.no_final_read(counter, run_by_faultline)
        yield Finding.unknown(reason, waived_by=STOPPED_CLIENTS)
    else:
        reason = convergence_messages.no_final_read(counter, clients)
        yield Finding.note(reason, subject="unread replicas")


def only_reader_saw_several_totals(counter: CounterKey) -> Iterator[Finding]:
    """Note a client that may have read each replica in turn, which looks like polling one."""
    if len(counter.late_reads) == 1:
        ((client, reads),) = counter.late_reads.items()
        if len({read.value for read in reads if read.result == OK}) > 1:
            yield Finding.note(
                convergence_messages.only_reader_saw_several_totals(counter.name, client)
            )


def total_is_not_exact(counter: CounterKey) -> Iterator[Finding]:
    """Note the range of totals that would have passed, because a wide range can hide losses."""
    if width := counter.totals.highest - counter.totals.lowest:
        reason = convergence_messages.total_is_not_exact(counter.name, counter.totals)
        yield Finding.note(reason, subject="range of totals", size=width)


def losses_could_cancel_out(counter: CounterKey) -> Iterator[Finding]:
    """Note a counter that has both increments and decrements."""
    amounts = _amounts(counter.acknowledged)
    if amounts and min(amounts) < 0 < max(amounts):
        yield Finding.note(
            convergence_messages.losses_could_cancel_out(counter.name), subject="cancelling"
        )


#: If one of these rules applies, the counter is not checked any further.
OBSTACLE_RULES = (time_ran_out, value_is_not_an_integer)
#: Each of these rules assumes that the ones before it found nothing.
TOTAL_RULES = (
    final_total_is_wrong,
    read_is_impossible,
    counter_lost_what_was_read,
    no_choice_explains_all_reads,
)
#: These rules say which errors a correct total does not rule out.
NOTE_RULES = (
    only_reader_saw_several_totals,
    total_is_not_exact,
    losses_could_cancel_out,
    earlier_reads_may_be_stale,
)
COUNTER_RULES = (
    *OBSTACLE_RULES,
    *TOTAL_RULES,
    final_totals_disagree,
    too_many_possible_totals,
    client_never_read_the_counter,
    *NOTE_RULES,
)


def _amounts(increments: Sequence[Operation]) -> list[int]:
    return [increment.value for increment in increments]


def _choices_with_total(counter: CounterKey, total: int) -> Iterator[list[Operation]]:
    """Yield each way to reach ``total`` with all acknowledged increments and some unanswered ones.

    Raises TooManySumsError if there are more than MAX_CHOICES, or if the time runs out.
    """
    needed = total - counter.totals.acknowledged
    subsets = subsets_with_sum(_amounts(counter.unanswered), needed)
    for choices_tried, flags in enumerate(subsets):
        if choices_tried == MAX_CHOICES or time.monotonic() > counter.deadline:
            raise TooManySumsError
        yield [*counter.acknowledged, *compress(counter.unanswered, flags)]


def _first_impossible_read(
    reads: Sequence[Operation], increments: Sequence[Operation]
) -> Operation | None:
    """Return the first read that is not the sum of any increments that started before it ended.

    The reads must be in order of completion. Raises TooManySumsError if no read is clearly
    impossible, but some could not be checked.
    """
    unsent = deque(sorted(increments, key=by_begin))
    possible_values = SubsetSums(unit=math.gcd(*_amounts(increments)))
    skipped_a_read = False
    for read in reads:
        while unsent and unsent[0].began <= read.ended:
            increment = unsent.popleft()
            possible_values.add(increment.value)

        try:
            if read.value not in possible_values:
                return read
        except TooManySumsError:
            skipped_a_read = True

    if skipped_a_read:
        raise TooManySumsError
    return None


def _final_reads_by_value(counter: CounterKey) -> list[list[Operation]]:
    """Group the final reads by value, from the lowest value to the highest.

    Each final read is followed by its client's preceding reads, as long as they had the same value.
    """
    groups: dict[int, list[Operation]] = {}
    for read in counter.final_reads:
        newest_first = reversed(counter.late_reads[read.process])
        group = groups.setdefault(read.value, [])
        group.extend(_with_value(newest_first, read.value))
    return [groups[value] for value in sorted(groups)]


def _with_value(reads: Iterator[Operation], value: int) -> Iterator[Operation]:
    """Return successful reads for as long as they have a given value."""
    answered = (read for read in reads if read.result == OK)
    return takewhile(lambda read: read.value == value, answered)


def _could_become(counter: CounterKey, old: Sequence[Operation], new: Sequence[Operation]) -> bool:
    """Return True if unanswered increments could lead from one value's reads to another's."""
    change = new[0].value - old[0].value
    if change not in counter.unanswered_sums:
        return False
    changed_back = min(map(by_end, new)) < max(map(by_begin, old))
    return not changed_back or -change in counter.unanswered_sums


def _with_integer(operation: Operation) -> Operation:
    """Return the operation with its value as an int, or unchanged if that is not possible.

    Stores such as Redis return numbers as text, and None for a counter that does not exist.
    """
    value = operation.value
    if operation.result == FAIL:
        return operation
    if value is None and operation.kind in READS:
        return replace(operation, value=0)
    if isinstance(value, float) and value.is_integer():
        return replace(operation, value=int(value))
    if isinstance(value, str) and (match := _INTEGER.fullmatch(value)):
        return replace(operation, value=int(match[1]))
    return operation
