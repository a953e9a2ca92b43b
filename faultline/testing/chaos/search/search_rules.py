"""The rules that a chaos run with clients must pass, besides those that check its history.

They look at what happened on the hosts and to the steps. Their findings are saved with the
history's circumstances, so that `fab check` reaches the same verdict later.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import NamedTuple

from faultline.history.checker import judge
from faultline.history.circumstances import IDLE_FAULTS, NO_RECOVERY, PROGRAM_EXITS, Circumstances
from faultline.history.fault_rules import slept_through
from faultline.history.findings import Finding, apply_all
from faultline.history.messages import NO_OPERATION_DURING_ANY_FAULT
from faultline.history.modeling.model_runner import ModelClass
from faultline.history.operation import Operation
from faultline.history.recorded_run import RecordedRun
from faultline.history.recovery import program_is_not_ready
from faultline.history.verdict import Verdict, with_allow_hint
from faultline.testing.chaos import run_messages
from faultline.testing.chaos.aftermath import Exits
from faultline.testing.chaos.nemesis import Effect
from faultline.testing.chaos.scenario_runner import Aftermath
from faultline.testing.chaos.search import search_messages


@dataclass(frozen=True)
class ClientRun:
    """The input of the rules. If ``is_strict`` is set, the user wrote the schedule.

    ``check_findings`` are the findings of the user's own check.
    """

    recorded: RecordedRun
    aftermath: Aftermath
    exits: Exits
    is_strict: bool = False
    check_findings: Sequence[Finding] = ()

    @cached_property
    def clients_began(self) -> float:
        return first_request(self.recorded.operations, self.recorded.circumstances.clients)

    def allows(self, allowance: str) -> bool:
        return allowance in self.recorded.circumstances.allow


def first_request(operations: Sequence[Operation], clients: Collection[str]) -> float:
    """Return when one of ``clients`` first began an operation, or infinity if none did.

    The history begins earlier than that if the setup has recorded something.
    """
    starts = (use.began for use in operations if use.process.partition("/")[0] in clients)
    return min(starts, default=math.inf)


def program_exited(run: ClientRun) -> Iterator[Finding]:
    """A program must not exit while the clients run, unless a fault made it."""
    for ending in run.exits.unexpected:
        reason = search_messages.program_exited(ending)
        # A program may exit while it waits for its peers, before the clients begin.
        is_early = ending["at"] < run.clients_began
        if is_early or run.allows(PROGRAM_EXITS):
            yield Finding.note(reason)
        else:
            yield Finding.violation(f"{ending['process']} {ending['text']}", reason)


def program_exited_on_a_full_disk(run: ClientRun) -> Iterator[Finding]:
    """A program may exit while its disk is full, but the user should know."""
    for ending in run.exits.while_full:
        yield Finding.note(search_messages.program_exited(ending))


def program_rejected_a_damaged_file(run: ClientRun) -> Iterator[Finding]:
    """A program may exit or refuse to start after damage to its files, but the user should know."""
    for failure in run.aftermath.readiness.refusing:
        yield Finding.note(run_messages.program_refuses_to_start(failure))
    for ending in run.exits.after_damage:
        yield Finding.note(search_messages.program_exited(ending))


def program_did_not_recover(run: ClientRun) -> Iterator[Finding]:
    """Every program must be ready again once the faults are healed."""
    if run.allows(NO_RECOVERY) or run.aftermath.heal_error:
        return
    for failure in run.aftermath.readiness.not_ready:
        yield program_is_not_ready(search_messages.program_did_not_recover(failure), run.recorded)


def faults_were_not_healed(run: ClientRun) -> Iterator[Finding]:
    """A run says nothing about recovery unless its faults could be healed."""
    if run.aftermath.heal_error:
        yield Finding.unknown(search_messages.faults_were_not_healed(run.aftermath.heal_error))


def host_was_not_inspected(run: ClientRun) -> Iterator[Finding]:
    """Every host must say whether its programs are ready, and whether any exited."""
    errors = {**run.exits.errors, **run.aftermath.readiness.errors}
    for host, error in errors.items():
        yield Finding.unknown(search_messages.host_was_not_inspected(host, error))


def no_fault_took_effect(run: ClientRun) -> Iterator[Finding]:
    """If a schedule has any steps, one of them must inject a fault."""
    if run.aftermath.steps and not _has_effective_fault(run):
        yield Finding.unknown(search_messages.NO_FAULT_TOOK_EFFECT, waived_by=IDLE_FAULTS)


def step_had_no_effect(run: ClientRun) -> Iterator[Finding]:
    """Every step must take effect, unless the schedule is random and some fault did.

    Random steps are excused because they may race with each other.
    """
    is_excused = run.allows(IDLE_FAULTS) or (not run.is_strict and _has_effective_fault(run))
    missed_steps = [outcome for outcome in run.aftermath.steps if not outcome.took_effect]
    for outcome in missed_steps:
        reason = run_messages.step_missed(outcome)
        if not is_excused:
            yield Finding.unknown(reason, waived_by=IDLE_FAULTS)
        elif outcome.effect is Effect.FAILED:  # an idle partition gets its note from the checker
            yield Finding.note(reason)


def clients_slept_through_the_faults(run: ClientRun) -> Iterator[Finding]:
    """Some operation must run during a fault, unless a fault left a mark, as a kill does."""
    recorded = run.recorded
    if not _has_effective_fault(run):
        return
    if slept_through(recorded.operations, recorded.circumstances.faults):
        yield Finding.unknown(NO_OPERATION_DURING_ANY_FAULT, waived_by=IDLE_FAULTS)


def _has_effective_fault(run: ClientRun) -> bool:
    return any(outcome.took_effect and not outcome.step.is_end for outcome in run.aftermath.steps)


PROGRAM_RULES = (
    program_exited,
    program_exited_on_a_full_disk,
    program_rejected_a_damaged_file,
    program_did_not_recover,
    faults_were_not_healed,
    host_was_not_inspected,
)
STEP_RULES = (no_fault_took_effect, step_had_no_effect, clients_slept_through_the_faults)


class Judged(NamedTuple):
    """A verdict. ``is_idle`` is set if it would be valid, had the faults had an effect."""

    verdict: Verdict
    is_idle: bool


def judge_run(run: ClientRun, model: ModelClass | None = None) -> Judged:
    """Check a run's history together with the findings of the rules."""
    program_findings = apply_all(PROGRAM_RULES, run)
    step_findings = apply_all(STEP_RULES, run)
    notes = [finding.reason for finding in step_findings + program_findings if finding.is_note]

    idle_reasons = [finding.reason for finding in step_findings if finding.is_unknown]
    idle_gaps = []
    if run.allows(IDLE_FAULTS):
        notes += idle_reasons
    elif idle_reasons:
        idle_gaps = [with_allow_hint(idle_reasons[0], IDLE_FAULTS), *idle_reasons[1:]]

    circumstances = _including([*program_findings, *run.check_findings], run.recorded.circumstances)
    circumstances = replace(
        circumstances,
        gaps=[*circumstances.gaps, *idle_gaps],
        # The history's rules would reject any idle partition, even in a random schedule.
        allow=[*circumstances.allow, IDLE_FAULTS],
    )
    verdict = judge(run.recorded.operations, model=model, **vars(circumstances))

    problems = {finding.reason for finding in verdict.findings if not finding.is_note}
    is_idle = bool(idle_gaps) and problems.issubset(idle_gaps)
    return Judged(verdict.with_notes(map(Finding.note, notes)), is_idle)


def _including(findings: Sequence[Finding], circumstances: Circumstances) -> Circumstances:
    """Add violations and missing evidence to the circumstances of a history."""
    violations = [finding for finding in findings if finding.is_violation]
    failures = [(violation.anomalies[0], violation.reason) for violation in violations]
    gaps = [finding.reason for finding in findings if finding.is_unknown]
    return replace(circumstances, failures=failures, gaps=[*circumstances.gaps, *gaps])
