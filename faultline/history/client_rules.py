"""Rules about what the clients achieved. A history without violations may still show too little.

None of these rules requires a certain success rate. Rejected requests return quickly, so they can
outnumber successful ones even in a healthy run.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from operator import attrgetter

from faultline.history import messages
from faultline.history.circumstances import NO_RECOVERY
from faultline.history.convergence.final_reads import late_reads
from faultline.history.failure_rate import earlier_rate
from faultline.history.findings import Finding
from faultline.history.operation import OK, READS, UNKNOWN, Operation, by_begin, by_end, grouped
from faultline.history.recorded_run import RecordedRun
from faultline.history.recovery import LAST_TRIES, Recovery

#: This many attempts can all fail by chance, for example because they were made during a fault.
FEW_ATTEMPTS = 5
#: The shortest period without responses that counts as an outage.
OUTAGE_SECONDS = 0.2


def no_operation_succeeded(run: RecordedRun) -> Iterator[Finding]:
    """Report a history that is empty, or has nothing but failures."""
    if not run.evidence.total.answered:
        yield Finding.unknown(messages.no_operation_succeeded(run.operations))


def client_recorded_nothing(run: RecordedRun) -> Iterator[Finding]:
    """Report each client that faultline ran, but that recorded no operation in any thread."""
    processes = [name for name, tally in run.evidence.clients.items() if any(tally)]
    parents = {process.partition("/")[0] for process in processes}
    for name in run.circumstances.clients:
        if name not in processes and name not in parents:
            yield Finding.unknown(messages.client_recorded_nothing(name))


def client_never_got_a_response(run: RecordedRun) -> Iterator[Finding]:
    """Report each client that got neither a success nor a refusal, unless it was short-lived."""
    timeouts = [operation for operation in run.unsuccessful if operation.result == UNKNOWN]
    first_timeout = min(map(by_end, timeouts), default=math.inf)
    for name, attempts in _clients_without_success(run.without_stranded_clients).items():
        if any(attempt.was_refused for attempt in attempts):
            continue
        if name in run.circumstances.clients or not _was_short_lived(attempts, first_timeout):
            yield Finding.unknown(messages.client_never_got_a_response(name, attempts))


def client_was_always_refused(run: RecordedRun) -> Iterator[Finding]:
    """Note each client that got refusals but no success, as the client of a follower does."""
    for name, attempts in _clients_without_success(run).items():
        refusals = [attempt for attempt in attempts if attempt.was_refused]
        if not refusals or any(refusal.was_served for refusal in refusals):
            continue
        if name in run.circumstances.clients or len(refusals) > FEW_ATTEMPTS:
            yield Finding.note(messages.client_was_always_refused(name, refusals))


def history_ends_in_an_outage(run: RecordedRun) -> Iterator[Finding]:
    """Report that all operations, or all reads, kept failing at the end of the history."""
    run = run.without_stranded_clients
    if not run.unsuccessful:
        return
    if failures := _final_outage(run, run.operations):
        reason = messages.history_ends_in_an_outage(failures, "operations")
        yield Finding.unknown(reason, waived_by=NO_RECOVERY)
        return

    reads = [read for kind in READS for read in run.by_kind.get(kind, ())]
    if failures := _final_outage(run, reads):
        reason = messages.history_ends_in_an_outage(failures, "reads")
        yield Finding.unknown(reason, waived_by=NO_RECOVERY)


def final_register_read_failed(run: RecordedRun) -> Iterator[Finding]:
    """Report each client that faultline ran whose last read, after all updates, got no response."""
    run = run.without_stranded_clients
    if not run.circumstances.clients or not run.unsuccessful:
        return
    last_reads = [reads[-1] for reads in late_reads(run.operations).values()]
    for read in last_reads:
        got_no_response = read.result != OK and not read.was_refused
        if read.kind == "read" and got_no_response and Recovery(run).is_healed:
            reason = messages.final_read_failed(read.of, [read])
            yield Finding.unknown(reason, waived_by=NO_RECOVERY)


def kind_never_succeeded(run: RecordedRun) -> Iterator[Finding]:
    """Report each kind of operation that was tried more than a few times, but never succeeded."""
    for kind, attempts in sorted(run.by_kind.items()):
        if len(attempts) > FEW_ATTEMPTS and not any(attempt.result == OK for attempt in attempts):
            yield Finding.unknown(messages.kind_never_succeeded(kind, attempts))


def all_timestamps_are_equal(run: RecordedRun) -> Iterator[Finding]:
    """Report a history that was recorded with a frozen clock, and so allows any order."""
    operations = run.operations
    if len(operations) > 1 and all(operation.ended == run.start for operation in operations):
        yield Finding.unknown(messages.ALL_TIMESTAMPS_ARE_EQUAL)


def no_key_was_shared(run: RecordedRun) -> Iterator[Finding]:
    """Note that there were several clients, but none could have seen another's updates."""
    owners: dict[str, str] = {}
    for operation in run.operations:
        client = run.circumstances.client_of(operation)
        if owners.setdefault(operation.of, client) != client:
            return
    if len(set(owners.values())) > 1:
        yield Finding.note(messages.NO_KEY_WAS_SHARED)


#: If this rule applies, the other rules would only repeat it.
BASIC_RULES = (no_operation_succeeded,)
CLIENT_RULES = (
    no_key_was_shared,
    client_recorded_nothing,
    client_never_got_a_response,
    client_was_always_refused,
    history_ends_in_an_outage,
    final_register_read_failed,
    kind_never_succeeded,
    all_timestamps_are_equal,
)


def _clients_without_success(run: RecordedRun) -> dict[str, list[Operation]]:
    by_client = grouped(run.unsuccessful, attrgetter("process"))
    names = [name for name in sorted(by_client) if not run.evidence.clients[name].answered]
    return {name: by_client[name] for name in names}


def _was_short_lived(attempts: Sequence[Operation], first_timeout: float) -> bool:
    """Return True if a client may have existed only during a fault.

    Some tests start a thread per operation, and Jepsen renames a client after every timeout.
    """
    if len(attempts) == 1:
        return True
    return len(attempts) <= FEW_ATTEMPTS and min(map(by_begin, attempts)) >= first_timeout


def _final_outage(run: RecordedRun, operations: Sequence[Operation]) -> list[Operation]:
    """Return the failures after the last success, or [] if they can be put down to chance."""
    success_times = (operation.ended for operation in operations if operation.result == OK)
    last_success = max(success_times, default=math.inf)
    later = (operation for operation in operations if operation.began > last_success)
    unserved = [operation for operation in later if not operation.was_served]
    if not unserved:
        return []

    earlier = [operation for operation in operations if operation.ended <= last_success]
    earlier.sort(key=by_end)
    failures = _without_routine_refusals(unserved, earlier)
    if _are_only_last_tries(failures, operations) or _resemble_earlier_outage(failures, earlier):
        return []
    if _are_likely_at_earlier_rate(run, failures, earlier):
        return []
    return failures


def _are_likely_at_earlier_rate(
    run: RecordedRun, failures: Sequence[Operation], earlier: Sequence[Operation]
) -> bool:
    """Return True if such a streak of failures could also have happened before the faults."""
    faults_began = min((fault["began"] for fault in run.circumstances.faults), default=math.inf)
    before_faults = [operation for operation in earlier if operation.ended < faults_began]
    before_faults.sort(key=by_begin)
    streak = sorted(failures, key=by_begin)
    rate = earlier_rate(before_faults, streak, attrgetter("was_served"))

    # If the faults were not recorded, a long earlier streak may have been one of their outages.
    if not run.circumstances.faults and rate.longest_seconds >= OUTAGE_SECONDS:
        return False
    return rate.explains(streak)


def _are_only_last_tries(failures: Sequence[Operation], operations: Sequence[Operation]) -> bool:
    """Return True if there are only a few failures per client, and they are not the majority."""
    clients = {failure.process for failure in failures}
    return len(failures) <= LAST_TRIES * len(clients) and len(failures) <= len(operations) / 2


def _resemble_earlier_outage(failures: Sequence[Operation], earlier: Sequence[Operation]) -> bool:
    """Return True if the failures lasted at most three times as long as an earlier outage.

    The system recovered from that outage, so the clients may simply have stopped during a fault.
    """
    starts = [failure.began for failure in failures]
    seconds = max(starts) - min(starts)
    longest_earlier = _longest_outage(earlier)
    return longest_earlier >= OUTAGE_SECONDS and seconds <= 3 * longest_earlier


def _without_routine_refusals(
    failures: Sequence[Operation], earlier: Sequence[Operation]
) -> list[Operation]:
    """Leave out the refusals of clients that were already being refused while others succeeded.

    The client of a follower, for example, says nothing about an outage.
    """
    last_by_client = {operation.process: operation for operation in earlier}

    def is_routine(failure: Operation) -> bool:
        last = last_by_client.get(failure.process)
        was_already_refused = last is not None and last.was_refused and not last.was_served
        return was_already_refused and failure.was_refused

    return [failure for failure in failures if not is_routine(failure)]


def _longest_outage(operations: Sequence[Operation]) -> float:
    """Return the longest time from an operation's start to the next success.

    The operations must be in order of completion.
    """
    longest = 0.0
    waiting_since = math.inf
    for operation in operations:
        waiting_since = min(waiting_since, operation.began)
        if operation.result == OK:
            longest = max(longest, operation.ended - waiting_since)
            waiting_since = math.inf
    return longest
