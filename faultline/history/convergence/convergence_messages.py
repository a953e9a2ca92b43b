"""The wording of the findings about sets and counters."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from faultline.history.differences import hidden_difference
from faultline.history.key_history import Key
from faultline.history.operation import COUNTERS, READS, Operation, shortened
from faultline.history.phrases import format_clients, quote_errors
from faultline_common.wording import plural

READ_AGAIN = "have every client wait and read again"


class Totals(NamedTuple):
    """A counter's increments: how many there were, and the totals that they allow."""

    acknowledged_count: int
    unanswered_count: int
    acknowledged: int
    lowest: int
    highest: int


# Final reads.


class StaleRead(NamedTuple):
    """A read that lacked some of the elements that had been acknowledged when it started."""

    client: str
    missing: int
    acknowledged: int


def key_has_no_final_read(key: Key, *, was_tried: bool) -> str:
    errors = quote_errors(key.operations) if was_tried else ""
    return f"{key.name!r} was not read after {_last_update(key)}{errors}"


def no_final_read(key: Key, clients: Collection[str]) -> str:
    return f"{format_clients(clients)} did not read {key.name!r} after {_last_update(key)}"


def _last_update(key: Key) -> str:
    return "the last increment" if key.kinds == COUNTERS else "the last element was added"


# Sets.


def read_is_not_a_collection(read: Operation) -> str:
    value = shortened(repr(read.value))
    return f"a read of {read.of!r} returned {value} (`value` must be a collection of elements)"


def element_was_lost(
    name: str, lost: Sequence[str], required: int, final_contents: Mapping[str, set[str]]
) -> str:
    total = plural(required, "acknowledged element")
    reason = f"{name!r} lost {len(lost):,} of {total}, including {shortened(lost[0])}"
    if len(final_contents) == 1:
        return reason
    return f"{reason} ({_whereabouts(set(lost), final_contents)})"


def _whereabouts(lost: set[str], final_contents: Mapping[str, set[str]]) -> str:
    """Say which final reads lack the lost elements."""
    on_some_replica: set[str] = set().union(*final_contents.values())
    surviving = lost & on_some_replica
    vanished = lost - on_some_replica
    if not surviving:
        return f"missing from every final read: {format_clients(final_contents)}"

    where = _whereabouts_of_survivors(surviving, final_contents)
    if vanished:
        return f"{len(vanished):,} missing from every final read, and {len(surviving):,} {where}"
    return where


def _whereabouts_of_survivors(surviving: set[str], final_contents: Mapping[str, set[str]]) -> str:
    """Say which final reads have the elements that only some of the replicas lost."""
    holders = {client for client, contents in final_contents.items() if surviving <= contents}
    if not holders:
        return "each missing on some replicas, but not on all"

    others = final_contents.keys() - holders
    return f"missing on {format_clients(others)}, but present on {format_clients(holders)}"


def element_was_duplicated(name: str, count: int, example: str, copies: int) -> str:
    return (
        f"{name!r} contains {plural(count, 'duplicated element')}"
        f" ({copies:,} copies of {shortened(example)}, more than were added)"
    )


def element_was_unexpected(name: str, count: int, example: str) -> str:
    return (
        f"{name!r} contains {plural(count, 'unexpected element')}"
        f" ({shortened(example)} had not been added)"
    )


def final_sets_diverged(name: str, examples: Mapping[str, str]) -> str:
    """Describe two replicas. ``examples`` maps each client to an element that the other lacks."""
    (first, first_element), (second, second_element) = examples.items()
    difference = hidden_difference(json.loads(first_element), json.loads(second_element))
    return (
        f"the final reads of {name!r} disagree ({first} has {shortened(first_element)} but not"
        f" {shortened(second_element)}, and {second} has the opposite){difference}"
    )


def element_came_late(name: str, element: str, seen_by: str, missed_by: str) -> str:
    return (
        f"{seen_by} read {shortened(element)} in {name!r} and the final read by {missed_by} did"
        f" not, but its unanswered add may have taken effect between them ({READ_AGAIN})"
    )


# Counters.


def time_ran_out(name: str) -> str:
    return f"ran out of time before checking {name!r} (increase the time limit)"


def value_is_not_an_integer(operation: Operation) -> str:
    value = f"{shortened(repr(operation.value))} (counter values must be integers)"
    if operation.kind in READS:
        return f"a read of {operation.of!r} returned {value}"
    return f"{operation.of!r} was incremented by {value}"


def final_total_is_wrong(read: Operation, totals: Totals) -> str:
    acknowledged = plural(totals.acknowledged_count, "acknowledged increment")
    reason = (
        f"{read.of!r} ended at {read.value:,},"
        f" but the sum of {acknowledged} is {totals.acknowledged:,}"
    )
    if not totals.unanswered_count:
        return reason
    reason += f", and {plural(totals.unanswered_count, 'unanswered increment')}"
    if totals.lowest <= read.value <= totals.highest:
        return f"{reason} cannot account for the difference of {read.value - totals.acknowledged:,}"
    return f"{reason} would only allow {totals.lowest:,} to {totals.highest:,}"


def read_is_impossible(read: Operation, amounts_sent: Sequence[int]) -> str:
    lowest = sum(amount for amount in amounts_sent if amount < 0)
    highest = sum(amount for amount in amounts_sent if amount > 0)
    if not amounts_sent:
        why = "it had not been incremented yet (counters start at 0)"
    elif lowest <= read.value <= highest:
        why = "no combination of the increments so far has that sum"
    else:
        why = f"the increments so far only allow {lowest:,} to {highest:,}"
    return f"{read.of!r} held {read.value:,}, but {why}"


def counter_lost_what_was_read(read: Operation, final_read: Operation) -> str:
    return (
        f"{read.of!r} held {read.value:,} and then ended at {final_read.value:,}, but no"
        f" increments add up to the difference of {final_read.value - read.value:,}"
    )


def no_choice_explains_all_reads(read: Operation, final_read: Operation) -> str:
    return (
        f"{read.of!r} ended at {final_read.value:,}, but no choice of unanswered increments"
        f" explains both that total and the earlier reads, such as {read.value:,}"
    )


def final_totals_disagree(reads: Sequence[Operation]) -> str:
    values = ", ".join(f"{read.process} read {read.value:,}" for read in reads)
    return f"the final reads of {reads[0].of!r} disagree ({values})"


def increment_came_late(reads: Sequence[Operation]) -> str:
    return (
        f"{final_totals_disagree(reads)},"
        f" but an unanswered increment may have taken effect between them ({READ_AGAIN})"
    )


def too_many_possible_totals(name: str) -> str:
    return f"{name!r} has too many possible totals to check (use fewer different amounts)"


def pass_could_hide_doubling(name: str, totals: Totals) -> str:
    can_cancel_out = totals.lowest < 0 < totals.highest
    remedy = "use amounts that do not cancel out" if can_cancel_out else "run longer without faults"
    return (
        f"{name!r} could have counted twice or half as much and still passed, because"
        f" {plural(totals.unanswered_count, 'unanswered increment')} would allow"
        f" {totals.lowest:,} to {totals.highest:,}"
        f" (to narrow this range, call fail() if no attempt reached a server, or {remedy})"
    )


def only_reader_saw_several_totals(name: str, client: str) -> str:
    return (
        f"{client} read different values of {name!r} at the end, and only the last one counts"
        " (use one client per replica to compare them)"
    )


def total_is_not_exact(name: str, totals: Totals) -> str:
    return (
        f"unanswered increments allow {name!r} to end"
        f" between {totals.lowest:,} and {totals.highest:,}"
    )


def losses_could_cancel_out(name: str) -> str:
    return f"lost increments and decrements of {name!r} could have cancelled out"


def earlier_reads_may_be_stale(name: str, count: int, stalest: StaleRead | None) -> str:
    reads = plural(count, "earlier read")
    reason = f"only the final reads of {name!r} had to be up to date, not {reads}"
    if stalest:
        elements = plural(stalest.acknowledged, "acknowledged element")
        reason += f", and a read by {stalest.client} was missing {stalest.missing:,} of {elements}"
    return f"{reason} (to require fresh reads, use `history.call` and `judge(model=...)`)"
