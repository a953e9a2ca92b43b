"""Detect histories that contain no violation but have too little evidence to be called valid.

None of these rules uses the success rate. Rejected requests return quickly, so they can outnumber
successful ones even in a healthy run.

A set or counter also needs final reads, which show its state after the last update.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter

from faultline.history.circumstances import Fault
from faultline.history.evidence import Evidence
from faultline.history.operation import FAIL, OK, READS, UNKNOWN, Operation, canonical, grouped
from faultline.history.phrases import format_clients, quote_errors
from faultline_common.reporting.formats import format_times

#: How many trailing failures per client, and unobserved updates per key, can be put down to chance.
LAST_TRIES, UNSEEN_CHANGES = 2, 10
#: A client with at most this many operations may just be another client under a new name.
RENAMED_TRIES = 5
#: The shortest period without responses that counts as an outage.
OUTAGE_SECONDS = 0.2
#: If the clients ran for longer than this after the last fault, an operation must have succeeded.
LATE_SECONDS = 5.0


def was_served(operation: Operation) -> bool:
    """Return True if an operation succeeded, or was a compare-and-swap whose comparison failed."""
    return operation.result == OK or (operation.result, operation.kind) == (FAIL, "swap")


def refused_clients(
    history: Sequence[Operation], evidence: Evidence, expected: Sequence[str]
) -> Iterator[str]:
    """Yield a caveat for each client that only got refusals, as the client of a follower does."""
    refusals = (o for o in history if o.was_refused and not evidence.clients[o.process].answered)
    for name, refused in sorted(grouped(refusals, attrgetter("process")).items()):
        if (len(refused) > RENAMED_TRIES or name in expected) and not any(map(was_served, refused)):
            times = format_times(len(refused))
            yield f"client {name} was refused {times} and never succeeded{quote_errors(refused)}"


def silent_clients(
    history: Sequence[Operation], evidence: Evidence, expected: Sequence[str]
) -> Iterator[str]:
    """Yield a message for each client that never got a response.

    A short-lived client may have run entirely during a fault, so clients with very few requests may
    be ignored unless they are listed in ``expected``. Such clients are common: some tests start a
    thread per operation, and Jepsen renames a client after every timeout.
    """
    tried: dict[str, list[Operation]] = {
        name: []
        for name, tally in evidence.clients.items()
        if not (tally.answered or tally.refused) and (sum(tally) > 1 or name in expected)
    }
    first_timeout = math.inf
    for operation in history if tried else ():
        if operation.process in tried:
            tried[operation.process].append(operation)
        if operation.result == UNKNOWN:
            first_timeout = min(first_timeout, operation.ended)
    threaded = {name.partition("/")[0] for name in evidence.clients if "/" in name}
    for name, operations in tried.items():
        is_renamed = name not in expected and len(operations) <= RENAMED_TRIES
        is_renamed = is_renamed and all(one.began >= first_timeout for one in operations)
        if not operations and name not in threaded:
            yield f"client {name} recorded no operations"
        elif operations and not is_renamed:
            yield f"client {name} never succeeded{quote_errors(operations)}"


def is_change_seen(operations: Sequence[Operation]) -> bool:
    """Return True if any update was observed, by either a read or a successful compare-and-swap."""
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
    """Describe the outage at the end of a history, or return "" if there is none.

    The clients may simply have stopped while a fault was active. The outage is therefore ignored if
    it is at most three times as long as an earlier outage that the system recovered from. ``unit``
    is the word to use for the operations in the message.

    A client that was already being refused while others succeeded, such as the client of a
    follower, says nothing about an outage.
    """
    last = max((one.ended for one in operations if one.result == OK), default=math.inf)
    unanswered = [one for one in operations if one.began > last and not was_served(one)]
    if any(one.was_refused for one in unanswered):
        before = sorted((one for one in operations if one.ended <= last), key=attrgetter("ended"))
        is_refused = {one.process: one.was_refused and not was_served(one) for one in before}
        unanswered = [
            one for one in unanswered if not (one.was_refused and is_refused.get(one.process))
        ]
    clients = {one.process for one in unanswered}
    if len(unanswered) <= min(LAST_TRIES * len(clients), len(operations) - len(unanswered)):
        return ""
    seconds = max(one.began for one in unanswered) - min(one.began for one in unanswered)
    earlier = _longest_outage([one for one in operations if one.ended <= last])
    if earlier >= OUTAGE_SECONDS and seconds <= 3 * earlier:
        return ""
    outcomes = {"were refused" if one.was_refused else "failed" for one in unanswered}
    outcome = " or ".join(sorted(outcomes))
    return f"the last {len(unanswered):,} {unit} {outcome}{quote_errors(unanswered)}"


def _longest_outage(operations: Sequence[Operation]) -> float:
    """Return the longest time, in seconds, from an operation's start to the next success."""
    longest, since = 0.0, math.inf
    for one in sorted(operations, key=attrgetter("ended")):
        since = min(since, one.began)
        if one.result == OK:
            longest, since = max(longest, one.ended - since), math.inf
    return longest


def vanished_faults(history: Sequence[Operation], faults: Sequence[Fault]) -> Iterator[str]:
    """Yield a message for each fault that was missing when it should have affected the clients."""
    for fault in faults:
        if (vanished := fault.get("vanished")) and any(
            one.ended > fault["ended"] and one.began < vanished["until"] for one in history
        ):
            yield describe_vanished(fault)


def describe_vanished(fault: Fault) -> str:
    return f"{fault['id']} ended early on {fault['host']} because {fault['vanished']['reason']}"


def last_fault(history: Sequence[Operation], evidence: Evidence) -> tuple[str, str]:
    """Check that some operation succeeded after the last fault started.

    Return a pair of messages, (reason, note). Both are empty if the check passes. A failed check
    normally returns a reason, which makes the verdict unknown.

    However, the last fault may have started too close to the end of the history to be tested. In
    that case, only a note is returned, as long as an operation succeeded after an earlier fault.
    "Too close" means within twice the longest latency before the fault, capped at LATE_SECONDS.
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


def late_reads(operations: Sequence[Operation]) -> dict[str, list[Operation]]:
    """Return each client's reads that started after the last update ended, in order."""
    updates = (one for one in operations if one.kind not in READS and one.result != FAIL)
    until = max((one.ended for one in updates), default=-math.inf)
    late = (one for one in operations if one.kind in READS and one.began > until)
    return grouped(sorted(late, key=attrgetter("ended")), attrgetter("process"))


def failed_final_reads(name: str, late: Mapping[str, Sequence[Operation]]) -> str:
    """Say which clients' final reads failed and why, or return "" if none did."""
    failed = [reads[-1] for reads in late.values() if reads[-1].result != OK]
    clients = format_clients([read.process for read in failed])
    return f"the final read of {name!r} by {clients} failed{quote_errors(failed)}" if failed else ""


def never_served(history: Sequence[Operation]) -> Iterator[str]:
    """Yield a message for each kind of operation that was tried repeatedly, but never worked."""
    for kind in sorted({one.kind for one in history} - {o.kind for o in history if was_served(o)}):
        if len(tried := [one for one in history if one.kind == kind]) > RENAMED_TRIES:
            yield f"no `{kind}` succeeded ({len(tried):,} attempted){quote_errors(tried)}"
