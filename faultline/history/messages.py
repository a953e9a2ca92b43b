"""The wording of the findings. Each function is named after the rule or situation it describes."""

from __future__ import annotations

from collections.abc import Sequence

from faultline.history.circumstances import Fault
from faultline.history.evidence import During
from faultline.history.findings import Finding
from faultline.history.key_history import Key
from faultline.history.operation import (
    CALL,
    COUNTERS,
    KINDS,
    READS,
    REGISTERS,
    Operation,
    shortened,
)
from faultline.history.phrases import format_clients, quote_errors
from faultline_common.reporting.formats import format_list, format_times
from faultline_common.wording import plural

NO_OPERATION_DURING_ANY_FAULT = "no operation ran during any fault"
ALL_TIMESTAMPS_ARE_EQUAL = "all operations have the same timestamp, so any order is possible"
NO_KEY_WAS_SHARED = "no two clients shared a key"
#: How much of the error and output of a fault's command a finding quotes.
FAULT_ERROR_CHARACTERS = 300


def no_violations(operations: int) -> str:
    return f"no violations found in {plural(operations, 'operation')}"


# What was checked.


def kind_is_not_supported(kind: str, operations: int) -> str:
    return (
        f"skipped {plural(operations, 'operation')} of unknown kind {kind!r}"
        f" (expected {format_list(KINDS, 'or')})"
    )


def counter_is_used_as_another_type(name: str, kind: str) -> str:
    return (
        f"the counter {name!r} was also used with `{kind}`"
        " (use only `increment` and `read_counter`)"
    )


def requested_kinds_are_missing(kinds: Sequence[str]) -> str:
    return f"the history contains no {format_list(kinds, 'or')} operations"


def excluded_key_is_not_valid(name: str, finding: Finding) -> str:
    return (
        f"{name!r} was excluded from this check,"
        f" but its verdict is {finding.verdict}: {finding.reason}"
    )


# Faults.


def fault_ended_early(fault: Fault) -> str:
    return f"{fault['id']} ended early on {fault['host']} because {fault['vanished']['reason']}"


def injection_failed(fault: Fault) -> str:
    return f"{fault['id']} could not be injected on {fault['host']} ({_in_brief(fault['error'])})"


def heal_failed(fault: Fault) -> str:
    return f"{fault['id']} was not healed on {fault['host']} ({_in_brief(fault['heal_error'])})"


def with_clock_caveat(outage: str, skews: Sequence[Fault]) -> str:
    hosts = {skew["host"] for skew in skews}
    return (
        f"{outage} (the skewed clock on {format_list(sorted(hosts))} may have made a program hang"
        " or spin on an absolute deadline, as it would not on a real machine)"
    )


def _in_brief(error: str) -> str:
    return shortened(" ".join(error.split()), FAULT_ERROR_CHARACTERS)


def partition_affected_no_packets(fault: Fault) -> str:
    return f"{fault['id']} ({fault['host']}: {fault['text']}) did not affect a single packet"


def faults_came_too_late(first_fault: During) -> str:
    return f"the first fault started after the last operation ({first_fault.text})"


def last_fault_came_too_late(fault: During) -> str:
    return f"the clients stopped too early to test the last fault ({fault.text})"


def no_success_after_last_fault(fault: During) -> str:
    return f"no operation succeeded after the last fault started ({fault.text})"


def data_was_not_read_back(keys: Sequence[str], hosts: Sequence[str]) -> str:
    others = f" and {plural(len(keys) - 1, 'other key')}" if len(keys) > 1 else ""
    return (
        f"{keys[0]!r}{others} could not be read back after the damage,"
        f" because a program on {format_list(hosts)} refuses to start"
    )


def with_damage_caveat(outage: str, hosts: Sequence[str]) -> str:
    return f"{outage} (a program on {format_list(hosts)} refuses to start with a damaged file)"


# Recovery.


def client_stopped_early(client: str) -> str:
    return f"client {client} did not keep working to the end"


def kind_was_not_tried_again(kind: str) -> str:
    return f"no `{kind}` was attempted after the faults"


def did_not_recover(description: str, failures: Sequence[Operation], seconds: float) -> str:
    return (
        f"{description} did not recover from the faults, and {_failed_lately(failures, seconds)}"
        f"{quote_errors(failures)}"
    )


def failed_even_before_the_faults(
    description: str, share: float, failures: Sequence[Operation], seconds: float
) -> str:
    return (
        f"{description} failed {share:.0%} of the time even before the faults, so it is unclear"
        f" whether it recovered (it {_failed_lately(failures, seconds)}){quote_errors(failures)}"
    )


def worked_too_briefly(description: str, failures: Sequence[Operation], seconds: float) -> str:
    return (
        f"{description} {_failed_lately(failures, seconds)}, but had worked too briefly to show"
        f" that such refusals are unusual{quote_errors(failures)}"
    )


def _failed_lately(failures: Sequence[Operation], seconds: float) -> str:
    return f"failed its last {plural(len(failures), 'attempt')} over {seconds:.1f} s"


# Clients.


def no_operation_succeeded(attempts: Sequence[Operation]) -> str:
    if not attempts:
        return "there was nothing to compare"
    return f"no operation succeeded ({len(attempts):,} attempted){quote_errors(attempts)}"


def client_recorded_nothing(client: str) -> str:
    return f"client {client} recorded no operations"


def client_never_got_a_response(client: str, attempts: Sequence[Operation]) -> str:
    return f"client {client} never succeeded{quote_errors(attempts)}"


def client_was_always_refused(client: str, refusals: Sequence[Operation]) -> str:
    times = format_times(len(refusals))
    return f"client {client} was refused {times} and never succeeded{quote_errors(refusals)}"


def history_ends_in_an_outage(failures: Sequence[Operation], noun: str) -> str:
    outcomes = {"were refused" if failure.was_refused else "failed" for failure in failures}
    outcome = " or ".join(sorted(outcomes))
    return f"the last {len(failures):,} {noun} {outcome}{quote_errors(failures)}"


def final_read_failed(name: str, reads: Sequence[Operation]) -> str:
    clients = format_clients([read.process for read in reads])
    return f"the final read of {name!r} by {clients} failed{quote_errors(reads)}"


def kind_never_succeeded(kind: str, attempts: Sequence[Operation]) -> str:
    return f"no `{kind}` succeeded ({len(attempts):,} attempted){quote_errors(attempts)}"


# Keys and their values.


def key_never_worked(keys: Sequence[Key], total: int) -> str:
    errors = quote_errors([attempt for key in keys for attempt in key.operations])
    if len(keys) == 1:
        return f"no operation on {keys[0].name!r} succeeded{errors}"
    return f"no operation succeeded on {_some_keys(keys, total)}{errors}"


def no_update_was_observed(key: Key) -> str:
    if key.kinds == (CALL,):
        reason = f"no call on {key.name!r} returned a result that shows the effect of a call"
        return reason + quote_errors(key.operations)
    if key.kinds == REGISTERS and not key.reads:
        reads = [operation for operation in key.operations if operation.kind in READS]
        return f"{key.name!r} was written but never read successfully{quote_errors(reads)}"
    attempts = sum(operation.kind not in READS for operation in key.operations)
    reason = f"no read observed an update to {key.name!r} ({attempts:,} attempted)"
    if key.kinds == COUNTERS and key.acknowledged:
        return f"{reason}, because every read returned 0 (use amounts that do not cancel out)"
    return reason + quote_errors(key.operations)


def rare_keys_were_not_observed(keys: Sequence[Key], total: int) -> str:
    if len(keys) == 1:
        return f"no read observed an update to {keys[0].name!r}"
    return f"no read observed an update to {_some_keys(keys, total)}"


def _some_keys(keys: Sequence[Key], total: int) -> str:
    busiest = max(keys, key=lambda key: len(key.operations))
    return f"{len(keys):,} of {total:,} keys, including {busiest.name!r}"


def mentioning_kill(reason: str, client: str) -> str:
    return (
        f"{reason}, but client {client} was killed in between (if this register stands for a lock"
        " that ends with its holder, use faultline.models.Lock instead)"
    )


def value_cannot_be_compared(name: str, part: str) -> str:
    return (
        f"{name!r} contains {part}, which cannot be compared"
        " (record a string, a number, or a list or dictionary of them)"
    )


def number_was_read_as_text(name: str, number: str) -> str:
    return (
        f"the number {number} was written to {name!r} but read back as a string"
        " (record both as the same type)"
    )


def swap_fails_although_value_matches(swaps: Sequence[Operation]) -> str:
    return (
        f"{plural(len(swaps), 'swap')} failed although the expected value matched, including"
        f" {swaps[0]}, and none succeeded afterwards{quote_errors(swaps)}"
    )
