"""Rules about recovery: whatever worked before the faults must work again after them.

The clients of `cluster.clients()` are kept running until these rules find nothing. Other histories
may end at any moment, so for them, a recovery that was cut short is only a note.

A streak of failures is evidence only if it is unlikely at the rate before the faults, as defined in
failure_rate.py. A likelier streak is never a violation, but neither does it show a recovery, so the
verdict still needs a success after the faults. Only the clients of followers need none, as
defined in followers.py.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from itertools import takewhile
from operator import attrgetter
from typing import NamedTuple

from faultline.history import messages
from faultline.history.circumstances import (
    NO_RECOVERY,
    STOPPED_CLIENTS,
    Fault,
    host_of,
    is_on_client,
)
from faultline.history.failure_rate import FailureRate, earlier_rate, ends_in_refusals
from faultline.history.findings import Finding
from faultline.history.followers import Roles
from faultline.history.operation import CALL, OK, READS, Operation, by_begin, by_end, grouped
from faultline.history.recorded_run import RecordedRun
from faultline.history.skews import reach, skews_reaching
from faultline.history.spans import Span, everything_but, intersection
from provision.agent.history import intended_end

#: This many failures at the end of a client's operations can be put down to chance.
LAST_TRIES = 2
#: Operations that recovered, but then failed for this long, count as failing again.
RELAPSE_SECONDS = 3.0
#: A history that goes on for this long after a fault has given the system time to respond.
LATE_SECONDS = 5.0
#: A client that was served for less time than this has not shown that it usually is.
BASELINE_SECONDS = 2.0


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
        run = run.without_stranded_clients
        self.circumstances = run.circumstances
        self.relapse_seconds = relapse_seconds
        # Without faults, there is nothing to recover from.
        operations = sorted(run.operations, key=by_begin) if run.circumstances.faults else []
        self.by_client = grouped(operations, run.circumstances.client_of)
        self.by_kind = grouped(operations, attrgetter("action"))
        self._roles: dict[str, Roles] = {}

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
        """Return each client's operations of one kind."""
        return grouped(self.by_kind.get(kind, ()), self.circumstances.client_of)

    def roles(self, kind: str) -> Roles:
        """Return what one kind of operation shows about leaders and followers."""
        if kind not in self._roles:
            self._roles[kind] = Roles(self.by_kind[kind], self.circumstances)
        return self._roles[kind]

    def before_faults(self, attempts: Sequence[Operation]) -> list[Operation]:
        """Return the attempts that ended before the first fault started."""
        return [attempt for attempt in attempts if attempt.ended < self.faults_began]

    def after_faults(self, attempts: Sequence[Operation]) -> list[Operation]:
        """Return the attempts since the faults, or else one that has been waiting ever since."""
        if later := [attempt for attempt in attempts if attempt.began >= self.last_fault_change]:
            return later
        last = attempts[-1]
        is_waiting = last.result != OK and last.ended > self.last_fault_change
        return [last] if is_waiting else []

    def last_failures(
        self, attempts: Sequence[Operation], worked: Callable[[Operation], bool]
    ) -> list[Operation]:
        """Return the attempts since both the faults and the last attempt that worked."""
        streak = list(takewhile(lambda attempt: not worked(attempt), reversed(attempts)))
        return self.after_faults(streak[::-1]) if streak else []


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
        finding = _still_failing(recovery, f"`{kind}` by {name}", attempts, _was_served)
        if finding and not _only_followers_fail(recovery, attempts):
            yield Shortfall(name, finding)


def kind_did_not_recover_for_a_key(recovery: Recovery, kind: str) -> Iterator[Shortfall]:
    """Report each key on which a kind of operation keeps failing, although all is healed.

    Keys that the clients rarely use, or left behind while the system was recovering, are skipped.
    """
    if not recovery.is_healed:
        return
    last_attempt = recovery.by_kind[kind][-1]
    earlier_on_all_keys = recovery.before_faults(recovery.by_kind[kind])
    for key, attempts in grouped(recovery.by_kind[kind], attrgetter("of")).items():
        is_in_use = last_attempt.began - attempts[-1].ended < RELAPSE_SECONDS
        if not is_in_use:
            continue
        if len(recovery.after_faults(attempts)) <= LAST_TRIES:
            continue  # so few failures could be down to chance

        # A key that is newer than the faults has no rate of its own.
        earlier = recovery.before_faults(attempts) or earlier_on_all_keys
        finding = _still_failing(recovery, f"`{kind}` of {key!r}", attempts, _was_served, earlier)
        if finding and not _only_followers_fail(recovery, attempts):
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


def program_is_not_ready(reason: str, run: RecordedRun) -> Finding:
    """Report a program that was not ready at the end, unless a skewed clock may have hung it."""
    circumstances = run.circumstances
    gave_up = circumstances.stopped or max(map(by_end, run.operations), default=run.start)
    last_chance = Span(gave_up - max(circumstances.patience, LATE_SECONDS), math.inf)
    if skews := skews_reaching(last_chance, circumstances.faults):
        return Finding.unknown(messages.with_clock_caveat(reason, skews))
    return Finding.violation(NO_RECOVERY, reason)


def _still_failing(
    recovery: Recovery,
    description: str,
    attempts: Sequence[Operation],
    worked: Callable[[Operation], bool],
    earlier: Sequence[Operation] = (),
) -> Finding | None:
    """Report attempts that used to work, but keep failing after the faults. Else return None.

    The failures are compared with ``earlier``, or else with the attempts before the faults.
    """
    success_index = _index_of_last(attempts, worked)
    failures = recovery.last_failures(attempts, worked)
    if success_index is None or not failures:
        return None  # they never worked, still work, or were not tried again after the faults
    last_success = attempts[success_index]
    later_attempts = attempts[success_index + 1 :]

    has_recovered = last_success.began >= recovery.last_fault_change
    failed_only_briefly = failures[-1].began - failures[0].began <= recovery.relapse_seconds
    if has_recovered and failed_only_briefly:
        return None

    rate = earlier_rate(earlier or recovery.before_faults(attempts), failures, worked)
    if has_recovered and rate.explains(failures):
        return None

    seconds = _seconds_since_faults(recovery, failures)
    was_only_lucky = rate.succeeds_only_by_luck and rate.total_seconds >= BASELINE_SECONDS
    if rate.explains(failures) or was_only_lucky:
        reason = messages.failed_even_before_the_faults(description, rate.share, failures, seconds)
        return _unknown_or_note(recovery, reason, failures)
    if ends_in_refusals(failures) and not _should_be_served(recovery, attempts, worked):
        reason = messages.worked_too_briefly(description, failures, seconds)
        return _unknown_or_note(recovery, reason, failures)

    witness = [last_success, later_attempts[0]]
    if len(later_attempts) > 1:
        witness.append(later_attempts[-1])
    return _failure_to_recover(recovery, description, failures, witness)


def _should_be_served(
    recovery: Recovery, attempts: Sequence[Operation], worked: Callable[[Operation], bool]
) -> bool:
    """Return True if the history shows that it is not normal for some attempts to be refused.

    They must have worked for a while. If every server has a client among them, a few successes are
    enough, because they cannot all have gone to followers.
    """
    if sum(map(worked, attempts)) <= LAST_TRIES:
        return False
    by_client = grouped(attempts, recovery.circumstances.client_of)
    servers = set(recovery.circumstances.hosts)
    if servers and servers <= {host_of(name) for name in by_client}:
        return True
    return any(_worked_for_a_while(operations, worked) for operations in by_client.values())


def _worked_for_a_while(attempts: Sequence[Operation], worked: Callable[[Operation], bool]) -> bool:
    successes = [index for index, attempt in enumerate(attempts) if worked(attempt)]
    if not successes:
        return False
    rate = FailureRate.of(attempts[successes[0] : successes[-1] + 1], worked)
    return rate.total_seconds >= BASELINE_SECONDS and not rate.is_nearly_always


def _failure_to_recover(
    recovery: Recovery,
    description: str,
    failures: Sequence[Operation],
    witness: Sequence[Operation],
) -> Finding:
    """Report lasting failures. The more time the system had to recover, the worse the finding."""
    seconds = _seconds_since_faults(recovery, failures)
    reason = messages.did_not_recover(description, failures, seconds)

    faults = recovery.circumstances.faults
    patience = recovery.circumstances.patience
    ended = failures[-1].ended
    if skews := skews_reaching(Span(ended - seconds, ended), faults):
        # Only count the longest time in which neither a fault nor a hung wait was to blame.
        failing = Span(witness[1].began, ended)
        undisturbed = intersection(everything_but(map(reach, faults)), [failing])
        seconds = max((span.seconds for span in undisturbed), default=0)
        if not 0 < patience <= seconds:
            return _unknown_or_note(recovery, messages.with_clock_caveat(reason, skews), failures)

    if recovery.is_healed and 0 < patience <= seconds:
        violation = Finding.violation(NO_RECOVERY, reason, tuple(witness))
        return replace(violation, waived_by=NO_RECOVERY)
    return _unknown_or_note(recovery, reason, failures)


def _unknown_or_note(recovery: Recovery, reason: str, failures: Sequence[Operation]) -> Finding:
    """Report failures that are no violation. If the history ended too early, it is only a note."""
    seconds = _seconds_since_faults(recovery, failures)

    # When faultline runs the clients, it keeps them running while the system recovers.
    had_time_to_recover = bool(recovery.circumstances.clients) or seconds > LATE_SECONDS
    if had_time_to_recover or _other_operations_recovered(recovery, failures):
        return Finding.unknown(reason, waived_by=NO_RECOVERY)
    return Finding.note(reason)


def _seconds_since_faults(recovery: Recovery, failures: Sequence[Operation]) -> float:
    return failures[-1].ended - max(recovery.last_fault_change, failures[0].began)


def _only_followers_fail(recovery: Recovery, attempts: Sequence[Operation]) -> bool:
    failures = recovery.last_failures(attempts, _was_served)
    return recovery.roles(attempts[0].action).explain(failures)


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
    """Return True for updates that each client made once per key, before the first fault.

    It may take several calls to set up one key, such as `open('a')` and `open('b')`. These must
    differ in their arguments, and come before the client's real work.
    """
    if attempts[0].kind in READS or attempts[-1].began >= recovery.faults_began:
        return False
    if len({(attempt.process, attempt.of) for attempt in attempts}) == len(attempts):
        return True
    if attempts[0].kind != CALL:
        return False

    distinct_calls = {(call.process, call.of, repr(call.arguments)) for call in attempts}
    return len(distinct_calls) == len(attempts) and _precede_the_work(recovery, attempts)


def _precede_the_work(recovery: Recovery, calls: Sequence[Operation]) -> bool:
    """Return True if each call came before its client's first use of a kind that stayed in use."""
    lasting_kinds = {
        kind for kind, uses in recovery.by_kind.items() if uses[-1].began >= recovery.faults_began
    }
    for name, client_calls in grouped(calls, recovery.circumstances.client_of).items():
        work = (use for use in recovery.by_client[name] if use.action in lasting_kinds)
        first_work = next(work, None)
        if first_work and first_work.began < client_calls[-1].began:
            return False
    return True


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
