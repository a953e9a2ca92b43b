"""Rules about recovery: whatever worked before the faults must work again after them.

The clients of `cluster.clients()` are kept running until these rules find nothing. Other histories
may end at any moment, so for them, a recovery that was cut short is only a note.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import NamedTuple

from faultline.history import messages
from faultline.history.circumstances import NO_RECOVERY, STOPPED_CLIENTS, Fault, is_on_client
from faultline.history.findings import Finding
from faultline.history.operation import OK, READS, Operation, by_begin, grouped
from faultline.history.recorded_run import RecordedRun
from provision.agent.history import intended_end

#: This many failures at the end of a client's operations can be put down to chance.
LAST_TRIES = 2
#: Operations that recovered, but then failed for this long, count as failing again.
RELAPSE_SECONDS = 3.0
#: A history that goes on for this long after a fault has given the system time to respond.
LATE_SECONDS = 5.0


class Shortfall(NamedTuple):
    """A finding about recovery. ``client`` is None if it concerns all the clients."""

    client: str | None
    finding: Finding


class Recovery:
    """A run's operations in the order that they started, and the times of its faults.

    - ``faults_began``: when the first fault started.
    - ``last_fault_change``: the last time that a fault started or ended while the clients ran.
    - ``is_healed``: False if a fault was still active when the clients stopped.
    """

    def __init__(self, run: RecordedRun, relapse_seconds: float = RELAPSE_SECONDS) -> None:
        self.circumstances = run.circumstances
        self.relapse_seconds = relapse_seconds
        # Without faults, there is nothing to recover from.
        operations = sorted(run.operations, key=by_begin) if run.circumstances.faults else []
        self.by_client = grouped(operations, run.circumstances.client_of)
        self.by_kind = grouped(operations, attrgetter("action"))

        last_attempt = operations[-1].began if operations else -math.inf
        stopped_at = run.circumstances.stopped or last_attempt
        faults = [fault for fault in run.circumstances.faults if fault["began"] <= stopped_at]
        self.is_healed = all(intended_end(fault) <= stopped_at for fault in faults)
        self.faults_began: float = min((fault["began"] for fault in faults), default=-math.inf)

        # A client may pause itself in every iteration, so such faults do not count as changes.
        changes = [_last_change(fault, stopped_at) for fault in faults if not is_on_client(fault)]
        self.last_fault_change = max([self.faults_began, *changes])

    def all_shortfalls(self) -> list[Shortfall]:
        """Apply the rules. Each problem is reported once, by the broadest rule that sees it."""
        problems: list[Shortfall] = []
        for kind in self.by_kind:
            problems += self._shortfalls_of_kind(kind)
        if not problems:
            problems += client_did_not_recover(self)
        return [*client_stopped_early(self), *problems]

    def _shortfalls_of_kind(self, kind: str) -> list[Shortfall]:
        """Return the shortfalls from the first rule that finds any for a kind of operation."""
        for rule in KIND_RULES:
            if shortfalls := list(rule(self, kind)):
                return shortfalls
        return []

    def shortfalls(self) -> list[Shortfall]:
        """Return the shortfalls that the test has not waived."""
        allow = self.circumstances.allow
        shortfalls = self.all_shortfalls()
        return [shortfall for shortfall in shortfalls if shortfall.finding.waived_by not in allow]

    def required_clients(self) -> dict[str, list[Operation]]:
        """Return the operations of each client that must still be working at the end.

        These are the clients that faultline ran, unless an active fault may have cut them off.
        """
        names = self.circumstances.clients if self.is_healed else ()
        return {name: attempts for name, attempts in self.by_client.items() if name in names}

    def operations_by_client(self, kind: str) -> dict[str, list[Operation]]:
        """Return the operations of each client for which ``kind`` has to keep working.

        There are none if some client was turned away even before the faults. The system then serves
        only the clients of its leader, and any host may be the next leader.
        """
        by_client = grouped(self.by_kind.get(kind, ()), self.circumstances.client_of)
        for attempts in by_client.values():
            before_faults = [attempt for attempt in attempts if attempt.ended < self.faults_began]
            if before_faults and not any(attempt.was_served for attempt in before_faults):
                return {}
        return by_client

    def after_faults(self, attempts: Sequence[Operation]) -> list[Operation]:
        """Return the attempts since the faults, or else one that has been waiting ever since."""
        if later := [attempt for attempt in attempts if attempt.began >= self.last_fault_change]:
            return later
        last = attempts[-1]
        is_waiting = last.result != OK and last.ended > self.last_fault_change
        return [last] if is_waiting else []


def client_stopped_early(recovery: Recovery) -> Iterator[Shortfall]:
    """Report each client that made no request after the faults."""
    for name, attempts in recovery.required_clients().items():
        if not recovery.after_faults(attempts):
            reason = messages.client_stopped_early(name)
            yield Shortfall(name, Finding.unknown(reason, waived_by=STOPPED_CLIENTS))


def kind_was_not_tried_again(recovery: Recovery, kind: str) -> Iterator[Shortfall]:
    """Report a kind of operation that the clients used before the faults, but not afterwards."""
    attempts = recovery.by_kind[kind]
    was_used_before = attempts[0].began <= recovery.faults_began
    if not was_used_before:
        return
    was_tried_again = bool(recovery.after_faults(attempts))
    if was_tried_again or _only_set_initial_values(recovery, attempts):
        return

    reason = messages.kind_was_not_tried_again(kind)
    if recovery.circumstances.clients:
        yield Shortfall(None, Finding.unknown(reason, waived_by=NO_RECOVERY))
    else:
        yield Shortfall(None, Finding.note(reason))


def kind_did_not_recover(recovery: Recovery, kind: str) -> Iterator[Shortfall]:
    """Report a kind of operation that no longer succeeds for any client."""
    if finding := _still_failing(recovery, f"`{kind}`", recovery.by_kind[kind], _succeeded):
        yield Shortfall(None, finding)


def kind_did_not_recover_for_a_client(recovery: Recovery, kind: str) -> Iterator[Shortfall]:
    """Report each client that is no longer served a kind of operation, although all is healed."""
    if not recovery.is_healed:
        return
    for name, attempts in recovery.operations_by_client(kind).items():
        if finding := _still_failing(recovery, f"`{kind}` by {name}", attempts, _was_served):
            yield Shortfall(name, finding)


def kind_did_not_recover_for_a_key(recovery: Recovery, kind: str) -> Iterator[Shortfall]:
    """Report each key on which a kind of operation keeps failing, although all is healed.

    Keys that the clients rarely use, or left behind while the system was recovering, are skipped.
    """
    if not recovery.is_healed:
        return
    last_attempt = recovery.by_kind[kind][-1]
    for key, attempts in grouped(recovery.by_kind[kind], attrgetter("of")).items():
        is_in_use = last_attempt.began - attempts[-1].ended < RELAPSE_SECONDS
        if not is_in_use:
            continue
        if len(recovery.after_faults(attempts)) <= LAST_TRIES:
            continue  # so few failures could be down to chance
        if finding := _still_failing(recovery, f"`{kind}` of {key!r}", attempts, _was_served):
            yield Shortfall(None, finding)


def client_did_not_recover(recovery: Recovery) -> Iterator[Shortfall]:
    """Report each client that no longer gets any response, not even a refusal."""
    for name, attempts in recovery.required_clients().items():
        if finding := _still_failing(recovery, f"client {name}", attempts, _got_a_response):
            yield Shortfall(name, finding)


KIND_RULES = (
    kind_was_not_tried_again,
    kind_did_not_recover,
    kind_did_not_recover_for_a_client,
    kind_did_not_recover_for_a_key,
)
RECOVERY_RULES = (client_stopped_early, *KIND_RULES, client_did_not_recover)


def _still_failing(
    recovery: Recovery,
    description: str,
    attempts: Sequence[Operation],
    worked: Callable[[Operation], bool],
) -> Finding | None:
    """Report attempts that used to work, but keep failing after the faults. Else return None."""
    success_index = _index_of_last(attempts, worked)
    if success_index is None:
        return None  # they never worked
    last_success = attempts[success_index]
    later_attempts = attempts[success_index + 1 :]
    if not later_attempts:
        return None  # they still work
    failures = recovery.after_faults(later_attempts)
    if not failures:
        return None  # they were not tried again after the faults

    has_recovered = last_success.began >= recovery.last_fault_change
    failed_only_briefly = failures[-1].began - failures[0].began <= recovery.relapse_seconds
    if has_recovered and failed_only_briefly:
        return None

    witness = [last_success, later_attempts[0]]
    if len(later_attempts) > 1:
        witness.append(later_attempts[-1])
    return _failure_to_recover(recovery, description, failures, witness)


def _failure_to_recover(
    recovery: Recovery,
    description: str,
    failures: Sequence[Operation],
    witness: Sequence[Operation],
) -> Finding:
    """Report lasting failures. The more time the system had to recover, the worse the finding."""
    seconds = failures[-1].ended - max(recovery.last_fault_change, failures[0].began)
    reason = messages.did_not_recover(description, failures, seconds)

    patience = recovery.circumstances.patience
    patience_ran_out = patience > 0 and seconds >= patience
    if recovery.is_healed and patience_ran_out:
        violation = Finding.violation(NO_RECOVERY, reason, tuple(witness))
        return replace(violation, waived_by=NO_RECOVERY)

    # When faultline runs the clients, it keeps them running while the system recovers.
    had_time_to_recover = bool(recovery.circumstances.clients) or seconds > LATE_SECONDS
    if had_time_to_recover or _other_operations_recovered(recovery, failures):
        return Finding.unknown(reason, waived_by=NO_RECOVERY)
    return Finding.note(reason)


def _last_change(fault: Fault, stopped_at: float) -> float:
    """Return when a fault was healed, or when it began if it outlasted the clients."""
    healed_at = intended_end(fault)
    return healed_at if healed_at <= stopped_at else fault["began"]


def _other_operations_recovered(recovery: Recovery, failures: Sequence[Operation]) -> bool:
    """Return True if a client kept failing even after another of its operations succeeded."""
    for name, attempts in grouped(failures, recovery.circumstances.client_of).items():
        if len(attempts) <= LAST_TRIES or any(attempt.was_served for attempt in attempts):
            continue
        # The success must be followed by several failures, so that they were not down to chance.
        failing_since = attempts[0].began
        last_tries_began = attempts[-LAST_TRIES].began
        successes = filter(_succeeded, recovery.by_client[name])
        if any(failing_since < success.began < last_tries_began for success in successes):
            return True
    return False


def _only_set_initial_values(recovery: Recovery, attempts: Sequence[Operation]) -> bool:
    """Return True for updates that each client made once per key, before the first fault."""
    if attempts[0].kind in READS or attempts[-1].began >= recovery.faults_began:
        return False
    return len({(attempt.process, attempt.of) for attempt in attempts}) == len(attempts)


def _index_of_last(attempts: Sequence[Operation], test: Callable[[Operation], bool]) -> int | None:
    for index in reversed(range(len(attempts))):
        if test(attempts[index]):
            return index
    return None


def _succeeded(operation: Operation) -> bool:
    return operation.result == OK


def _was_served(operation: Operation) -> bool:
    return operation.was_served


def _got_a_response(operation: Operation) -> bool:
    return operation.result == OK or operation.was_refused
