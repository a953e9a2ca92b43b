"""Rules for a set, whose elements must not be lost, duplicated or invented.

Elements are identified by their canonical text. These rules correspond to Jepsen's `set` and
`set-full` checkers (https://github.com/jepsen-io/jepsen).
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator
from functools import cached_property
from itertools import pairwise
from operator import attrgetter
from typing import NamedTuple

from faultline.history.convergence import convergence_messages
from faultline.history.convergence.convergence_messages import StaleRead
from faultline.history.convergence.final_reads import (
    FINAL_READ_RULES,
    ReplicatedKey,
    earlier_reads_may_be_stale,
)
from faultline.history.findings import INVALID, Finding, apply_all
from faultline.history.operation import FAIL, OK, SETS, Operation, by_begin, by_end, grouped
from faultline.history.values import canonical, is_tagged

#: How many of an element's `add` operations a witness shows.
SHOWN_ADDS = 3


class _Repeat(NamedTuple):
    element: str
    copies: int
    read: Operation


class _Absence(NamedTuple):
    """An element that ``confirmation`` shows to be in the set, but that a final read lacks."""

    element: str
    confirmation: Operation
    read: Operation


class _Sightings(NamedTuple):
    """The first read to return each element, and each time that a read had several copies."""

    first_reads: dict[str, Operation]
    repeats: list[_Repeat]


class SetKey(ReplicatedKey):
    kinds = SETS

    def check(self) -> list[Finding]:
        return apply_all((*SET_RULES, *FINAL_READ_RULES, earlier_reads_may_be_stale), self)

    def has_observed_update(self) -> bool:
        return bool(self.sightings.first_reads)

    @cached_property
    def adds(self) -> dict[str, list[Operation]]:
        """Every attempt to add each element."""
        adds = (operation for operation in self.operations if operation.kind == "add")
        return grouped(adds, lambda add: canonical(add.value))

    def times_added(self, element: str, read: Operation) -> int:
        """Return the most copies of an element that a read may contain."""
        count = 0
        for add in self.adds.get(element, ()):
            if add.result != FAIL and add.began <= read.ended:
                count += 1
        return count

    @cached_property
    def sightings(self) -> _Sightings:
        sightings = _Sightings({}, [])
        for read in sorted(filter(_is_collection, self.reads), key=by_end):
            for element, copies in Counter(_elements(read)).items():
                sightings.first_reads.setdefault(element, read)
                if copies > 1:
                    sightings.repeats.append(_Repeat(element, copies, read))
        return sightings

    def stalest_read(self) -> StaleRead | None:
        acknowledged_at: dict[str, float] = {}
        for add in sorted(self.acknowledged, key=by_end):
            acknowledged_at.setdefault(canonical(add.value), add.ended)
        times = list(acknowledged_at.values())

        stale_reads = []
        for read in filter(_is_collection, self.earlier_reads):
            expected = bisect_left(times, read.began)
            elements = set(_elements(read))
            found = sum(acknowledged_at.get(element, math.inf) < read.began for element in elements)
            if found < expected:
                stale_reads.append(StaleRead(read.process, expected - found, expected))
        return max(stale_reads, key=attrgetter("missing"), default=None)

    def confirmation(self, element: str) -> Operation | None:
        """Return the first operation to prove that an element is in the set: an add or a read."""
        proofs = [add for add in self.adds[element] if add.result == OK]
        read = self.sightings.first_reads.get(element)
        if read and self.times_added(element, read):
            proofs.append(read)
        return min(proofs, key=by_end, default=None)

    @cached_property
    def final_contents(self) -> dict[str, set[str]]:
        """The elements in each client's final read."""
        reads = filter(_is_collection, self.final_reads)
        return {read.process: set(_elements(read)) for read in reads}

    def final_read(self, client: str) -> Operation:
        return self.late_reads[client][-1]

    @cached_property
    def absences(self) -> list[_Absence]:
        """Each confirmed element that a final read lacks, starting with the earliest."""
        absences = []
        for client, contents in self.final_contents.items():
            for element in self.adds:
                if element not in contents and (confirmation := self.confirmation(element)):
                    absences.append(_Absence(element, confirmation, self.final_read(client)))
        absences.sort(key=lambda absence: (absence.confirmation.ended, absence.read.ended))
        return absences

    @cached_property
    def lost(self) -> dict[str, _Absence]:
        """The elements that a final read lacks although they were confirmed before it started."""
        lost: dict[str, _Absence] = {}
        for absence in self.absences:
            if absence.confirmation.ended < absence.read.began:
                lost.setdefault(absence.element, absence)
        return lost


def read_is_not_a_collection(key: SetKey) -> Iterator[Finding]:
    """Report each read whose value has no elements to check, such as a number or a string."""
    for read in key.reads:
        if not _is_collection(read):
            yield Finding.unknown(convergence_messages.read_is_not_a_collection(read))


def element_was_lost(key: SetKey) -> Iterator[Finding]:
    """Report the elements that were acknowledged or read, but are missing from a final read."""
    if not key.lost:
        return
    reason = convergence_messages.element_was_lost(
        key.name, list(key.lost), _count_required_elements(key), key.final_contents
    )

    first_loss = next(iter(key.lost.values()))
    witness = (first_loss.confirmation, first_loss.read)
    lost = tuple(loss.confirmation for loss in key.lost.values())
    yield Finding(INVALID, reason, witness, _types_of_loss(key), lost)


def _count_required_elements(key: SetKey) -> int:
    """Count the elements that were confirmed before the last of the final reads began."""
    last_read_began = max(map(by_begin, key.final_reads))
    count = 0
    for element in key.adds:
        confirmation = key.confirmation(element)
        if confirmation is not None and confirmation.ended < last_read_began:
            count += 1
    return count


def element_was_duplicated(key: SetKey) -> Iterator[Finding]:
    """Report the elements that a read contains more often than they were added."""
    duplicates: dict[str, _Repeat] = {}
    for repeat in key.sightings.repeats:
        # An element that was never added is reported as unexpected instead.
        times_added = key.times_added(repeat.element, repeat.read)
        if 0 < times_added < repeat.copies:
            duplicates.setdefault(repeat.element, repeat)
    if duplicates:
        element, copies, read = next(iter(duplicates.values()))
        reason = convergence_messages.element_was_duplicated(
            key.name, len(duplicates), element, copies
        )
        yield Finding.violation("duplicated", reason, [*key.adds[element][:SHOWN_ADDS], read])


def element_was_unexpected(key: SetKey) -> Iterator[Finding]:
    """Report the elements that a read contains although they had not been added."""
    first_reads = key.sightings.first_reads
    unexpected = [
        element for element, read in first_reads.items() if not key.times_added(element, read)
    ]
    if unexpected:
        example = unexpected[0]
        reason = convergence_messages.element_was_unexpected(key.name, len(unexpected), example)
        adds = key.adds.get(example, [])[:SHOWN_ADDS]
        yield Finding.violation("unexpected", reason, [*adds, first_reads[example]])


def final_sets_disagree(key: SetKey) -> Iterator[Finding]:
    """Report unanswered elements that some read has, but a final read lacks.

    The verdict is unknown if they may have arrived after that final read. It is a violation if two
    final reads each have an element that the other lacks, because no late arrival explains that.
    """
    late = [absence for absence in key.absences if absence.element not in key.lost]
    if not late:
        return

    late_elements = {absence.element for absence in late}
    if element_by_client := _diverging_elements(key, late_elements):
        reason = convergence_messages.final_sets_diverged(key.name, element_by_client)
        witness = [key.final_read(client) for client in element_by_client]
        yield Finding.violation("diverged", reason, witness)
    else:
        element, confirmation, read = late[0]
        reason = convergence_messages.element_came_late(
            key.name, element, confirmation.process, read.process
        )
        yield Finding.unknown(reason)


def _diverging_elements(key: SetKey, late_elements: set[str]) -> dict[str, str]:
    """Find two clients whose final reads each have a late element that the other read lacks.

    Return such an element for both clients, or an empty dictionary if there is no such pair.
    """
    # If the elements merely arrived late, each final read has all those of any smaller read.
    arrived = {client: contents & late_elements for client, contents in key.final_contents.items()}
    clients = sorted(arrived, key=lambda client: len(arrived[client]))
    for smaller, larger in pairwise(clients):
        if only_in_smaller := arrived[smaller] - arrived[larger]:
            only_in_larger = arrived[larger] - arrived[smaller]
            return {smaller: min(only_in_smaller), larger: min(only_in_larger)}
    return {}


SET_RULES = (
    read_is_not_a_collection,
    element_was_lost,
    element_was_duplicated,
    element_was_unexpected,
    final_sets_disagree,
)


def _is_collection(read: Operation) -> bool:
    """Return True if a read has elements. A missing set is empty, and a mapping has its keys."""
    return isinstance(read.value, list | dict | None) and not is_tagged(read.value)


def _elements(read: Operation) -> Iterator[str]:
    return map(canonical, read.value or ())


def _types_of_loss(key: SetKey) -> tuple[str, ...]:
    """Return the anomalies, commonest first. An element that some replica has is only diverged."""
    on_some_replica: set[str] = set().union(*key.final_contents.values())
    diverged = len(key.lost.keys() & on_some_replica)
    counts = Counter(lost=len(key.lost) - diverged, diverged=diverged)
    return tuple(anomaly for anomaly, count in counts.most_common() if count)
