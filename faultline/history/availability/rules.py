"""The rules of the availability check, and how their findings are combined.

The run is invalid if one of `OUTAGE_RULES` finds a violation. Otherwise, it is unknown if there may
have been one, if one of `SHARED_RULES` or `RUN_RULES` lacks evidence about the run as a whole, or
if in some period, `CLIENT_RULES` lack it for more hosts than may be down. Otherwise, it is valid,
perhaps with notes.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import replace

from faultline.history import fault_rules
from faultline.history.availability import outage_messages as messages
from faultline.history.availability.measured_run import MeasuredRun
from faultline.history.availability.outages import Client, Outage
from faultline.history.availability.periods import Period
from faultline.history.availability.quorum import simultaneous
from faultline.history.availability.requirement import HEAL
from faultline.history.findings import Finding, apply_all
from faultline.history.messages import with_clock_caveat, with_damage_caveat
from faultline.history.operation import OK, READS, by_begin
from faultline.history.recovery import LAST_TRIES
from faultline.history.skews import reach, skews_reaching
from faultline.history.spans import Span
from provision.agent.traits import Trait


def apply_rules(run: MeasuredRun) -> list[Finding]:
    """Return the findings of all rules. An outage makes the clients' evidence irrelevant."""
    outage_findings = find_outages(run)
    findings = apply_all(SHARED_RULES, run.recorded)
    if not outage_findings:
        for period, outages in zip(run.periods, run.outages_by_period, strict=True):
            findings += _apply_client_rules(run, period, outages)
    findings += apply_all(RUN_RULES, run)
    return outage_findings + findings


def find_outages(run: MeasuredRun) -> list[Finding]:
    """Report the outages. They are no violation if they may not be the system's fault.

    A skewed clock can hang a correct program. And a damaged file is never healed, so a program that
    refuses to start with one may leave the others without a majority.
    """
    violations = apply_all(OUTAGE_RULES, run)
    if not violations:
        return apply_all(POSSIBLE_OUTAGE_RULES, run)

    circumstances = run.recorded.circumstances
    skews = skews_reaching(Span(-math.inf, run.end), circumstances.faults)
    excused = [reach(skew) for skew in skews]
    if circumstances.refusing_hosts:
        excused.append(Span(circumstances.damaged_since, math.inf))
    if not excused:
        return violations
    if certain_violations := apply_all(OUTAGE_RULES, replace(run, excused=excused)):
        return certain_violations

    reasons = [violation.reason for violation in violations]
    if skews:
        return [Finding.unknown(with_clock_caveat(reason, skews)) for reason in reasons]
    hosts = circumstances.refusing_hosts
    return [Finding.unknown(with_damage_caveat(reason, hosts)) for reason in reasons]


def _apply_client_rules(run: MeasuredRun, period: Period, outages: list[Outage]) -> list[Finding]:
    """Return the clients' findings in a period, if they concern more hosts than may be down.

    The hosts that had ``outages`` count towards that limit, but their clients are not checked.
    """
    down = {outage.host for outage in outages}
    findings = _findings_by_client(run, period, skipped_hosts=down)
    unknowns = {client: finding for client, finding in findings.items() if finding.is_unknown}

    hosts_with_unknowns = {client.host for client in unknowns}
    if run.quorum.is_lost_without(down | hosts_with_unknowns):
        return list(unknowns.values())

    # The verdict stands, but the notes are worth showing if it depends on their hosts.
    hosts_with_findings = {client.host for client in findings}
    if run.quorum.is_lost_without(down | hosts_with_findings):
        return [finding for finding in findings.values() if finding.is_note]
    return []


def _findings_by_client(
    run: MeasuredRun, period: Period, skipped_hosts: Container[str]
) -> dict[Client, Finding]:
    """Return the first finding of each client that has one in a period."""
    findings = {}
    circumstances = run.recorded.circumstances
    is_after_damage = period.ended > circumstances.damaged_since
    for client in run.clients:
        is_stranded = is_after_damage and circumstances.is_stranded(client.name)
        if is_stranded or client.host in skipped_hosts:
            continue
        if finding := _first_finding(run, client, period):
            findings[client] = finding
    return findings


def _first_finding(run: MeasuredRun, client: Client, period: Period) -> Finding | None:
    findings = (finding for rule in CLIENT_RULES for finding in rule(run, client, period))
    return next(findings, None)


# Outages


def hosts_down_at_the_same_time(run: MeasuredRun) -> Iterator[Finding]:
    """Report an outage, or with "majority", too many that overlap for longer than the limit."""
    reported: set[Outage] = set()
    for outages in run.simultaneous_outages:
        if not run.quorum.is_surely_lost_by(outages):
            continue
        if run.quorum.deciding_outage(outages) not in reported:
            yield _violation(run, outages)
            reported.update(outages)


def hosts_down_in_turn(run: MeasuredRun) -> Iterator[Finding]:
    """Report too many hosts that each had an outage before the next fault, at different times.

    A majority that can reach each other stays the same for as long as the faults do. So if h1 is
    down early in a partition and h2 later on, one of the two belongs to it and should have been up.
    """
    for outages in run.outages_by_period:
        overlaps = simultaneous(outages, run.requirement.within)
        if run.quorum.is_surely_lost_by(outages) and not _any_surely_lost(run, overlaps):
            yield _violation(run, outages)


def _violation(run: MeasuredRun, outages: Sequence[Outage]) -> Finding:
    outage = run.quorum.deciding_outage(outages)
    reason = messages.outage(run, outages)
    return Finding.violation("outage", reason, sorted(outage.witness, key=by_begin))


def _any_surely_lost(run: MeasuredRun, groups: Iterable[Sequence[Outage]]) -> bool:
    return any(run.quorum.is_surely_lost_by(outages) for outages in groups)


def outage_was_interrupted(run: MeasuredRun) -> Iterator[Finding]:
    """Report outages that were cut into short parts by later faults, which may be harmless."""
    for outages in simultaneous(run.outages + run.interrupted_outages, run.requirement.within):
        if run.quorum.is_surely_lost_by(outages):
            yield Finding.unknown(messages.outage_was_interrupted(run, outages))


# Evidence about one client in one period. Only the first rule that applies counts.


def stopped_too_early(run: MeasuredRun, client: Client, period: Period) -> Iterator[Finding]:
    """Require a success that started after the heal, or ended once the limit had run out."""
    if client.successes:
        last = client.successes[-1]
        if last.began >= period.healed or last.ended >= period.began + client.within:
            return
    yield Finding.unknown(messages.stopped_too_early(run, client, period))


def first_success_came_late(run: MeasuredRun, client: Client, period: Period) -> Iterator[Finding]:
    """Require a success within the limit, counted from the start of the period."""
    wait = Span(period.began, client.next_success(period.began)).clipped_to(period.limited)
    if wait.seconds > client.within:
        yield Finding.unknown(messages.gap(run, client, period, wait))


def long_gap_during_a_fault(run: MeasuredRun, client: Client, period: Period) -> Iterator[Finding]:
    """Require regular successes for as long as a fault is active and any client makes requests."""
    active = Span(period.active_since, min(period.healed, run.last_request))
    for gap in client.long_gaps_in(period):
        if gap.clipped_to(active).seconds > client.within:
            yield Finding.unknown(messages.gap(run, client, period, gap))


def long_gap_with_failures(run: MeasuredRun, client: Client, period: Period) -> Iterator[Finding]:
    """Report a long gap in which a client was failing, rather than just resting or finished."""
    for gap in client.long_gaps_in(period):
        if _kept_failing(client, gap):
            yield Finding.unknown(messages.gap(run, client, period, gap))


def _kept_failing(client: Client, gap: Span) -> bool:
    """Return True if a client had more than a few brief failures during a gap."""
    failures = [operation for operation in client.ended_in(gap) if operation.result != OK]
    if not failures:
        return False

    # A swap that lost a race is normal, however often it happens in a short time.
    unserved = [failure for failure in failures if not failure.was_served]
    if len(unserved) > LAST_TRIES:
        return True

    first_began = min(failure.began for failure in failures)
    failing = Span(first_began, failures[-1].ended).clipped_to(gap)
    return failing.seconds > client.within / 2


def next_fault_came_first(run: MeasuredRun, client: Client, period: Period) -> Iterator[Finding]:
    """Note a client that did not succeed between a heal and a fault that soon followed."""
    if client.next_success(period.began) > period.limited.ended:
        yield Finding.note(messages.next_fault_came_first(run, client, period))


def waited_for_the_heal(run: MeasuredRun, client: Client, period: Period) -> Iterator[Finding]:
    """Note a client that had no success in the second half of a fault, which was too short."""
    if _is_restart(run, period):
        return  # the test cannot make it last any longer

    halfway = Span(period.began, period.healed).middle
    if halfway < period.healed < client.next_success(halfway) < math.inf:
        yield Finding.note(messages.waited_for_the_heal(run, client, period))


def _is_restart(run: MeasuredRun, period: Period) -> bool:
    return any(
        fault["began"] == period.fault.began and Trait.ROUTINE in fault["traits"]
        for fault in run.recorded.circumstances.faults
    )


# Evidence about the whole run


def no_fault_while_clients_ran(run: MeasuredRun) -> Iterator[Finding]:
    """Require a fault that was active between the first operation and the last."""
    if not run.fault_periods:
        yield Finding.unknown(messages.NO_FAULT)


def stopped_before_the_last_heal(run: MeasuredRun) -> Iterator[Finding]:
    """Require the clients to outlast the faults, if outages are measured from the heal."""
    if run.requirement.after == HEAL and run.fault_periods:
        last = run.fault_periods[-1]
        if last.healed > run.end:
            yield Finding.unknown(messages.stopped_before_heal(last.last_healed))


def majority_depends_on_hosts_without_clients(run: MeasuredRun) -> Iterator[Finding]:
    """Report outages that would be a violation, unless the servers without clients were up."""
    for outages in run.simultaneous_outages + run.outages_by_period:
        if run.quorum.is_lost_by(outages) and not run.quorum.is_surely_lost_by(outages):
            yield Finding.unknown(messages.majority_is_unknown(run, outages))


def did_not_recover(run: MeasuredRun) -> Iterator[Finding]:
    """Require what worked before the faults to work afterwards, except on the spare hosts."""
    shortfalls = [
        shortfall for shortfall in run.recovery.shortfalls() if not shortfall.finding.is_note
    ]

    # A shortfall without a client concerns all of them, so spare hosts do not help.
    for shortfall in shortfalls:
        if shortfall.client is None:
            yield _as_unknown(shortfall.finding)

    host_by_client = {client.name: client.host for client in run.clients}
    findings = []
    affected_hosts = set()
    for shortfall in shortfalls:
        if shortfall.client in host_by_client:
            findings.append(_as_unknown(shortfall.finding))
            affected_hosts.add(host_by_client[shortfall.client])

    if run.quorum.is_lost_without(affected_hosts):
        yield from findings


def _as_unknown(finding: Finding) -> Finding:
    return Finding.unknown(finding.reason, waived_by=finding.waived_by)


def only_reads_succeeded(run: MeasuredRun) -> Iterator[Finding]:
    """Note an outage that the clients would have had without their reads."""
    if _any_surely_lost(run, run.simultaneous_outages):
        return  # there is a violation even with the reads

    outages: list[Outage] = []
    for client in run.clients:
        updates = [operation for operation in client.operations if operation.kind not in READS]
        outages += client.restricted_to(updates).outages_in(run.limited_time)
    for group in simultaneous(outages, run.requirement.within):
        if run.quorum.is_surely_lost_by(group):
            yield Finding.note(messages.only_reads_succeeded(run, group))


OUTAGE_RULES = (hosts_down_at_the_same_time, hosts_down_in_turn)
POSSIBLE_OUTAGE_RULES = (outage_was_interrupted,)
#: The rules that this check shares with the consistency checkers.
SHARED_RULES = (
    fault_rules.fault_ended_early,
    fault_rules.injection_failed,
    fault_rules.heal_failed,
    fault_rules.recording_has_gaps,
    fault_rules.partition_affected_no_packets,
    fault_rules.no_operation_during_any_fault,
)
CLIENT_RULES = (
    stopped_too_early,
    first_success_came_late,
    long_gap_during_a_fault,
    long_gap_with_failures,
    next_fault_came_first,
    waited_for_the_heal,
)
RUN_RULES = (
    no_fault_while_clients_ran,
    stopped_before_the_last_heal,
    majority_depends_on_hosts_without_clients,
    did_not_recover,
    only_reads_succeeded,
)
