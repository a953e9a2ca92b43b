"""The rules that every chaos run must pass, besides its workload's check of the history.

They look at what happened on the hosts and to the steps. Their findings are saved with the
history's circumstances, so that `fab check` reaches the same verdict later.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import NamedTuple

from faultline.cluster.faults.past_faults import Exit
from faultline.cluster.runs.host_logs import exit_line
from faultline.history.circumstances import IDLE_FAULTS, NO_RECOVERY, PROGRAM_EXITS, Circumstances
from faultline.history.fault_rules import slept_through
from faultline.history.findings import Finding, apply_all
from faultline.history.messages import NO_OPERATION_DURING_ANY_FAULT
from faultline.history.operation import Operation
from faultline.history.recorded_run import RecordedRun
from faultline.history.recovery import program_is_not_ready
from faultline.history.verdict import Verdict, with_allow_hint
from faultline.testing.chaos.aftermath import Exits, NotReady, Readiness
from faultline.testing.chaos.nemesis import Effect, StepOutcome
from faultline.testing.chaos.scenario import Planned, fault_names


@dataclass(frozen=True)
class Aftermath:
    """What the steps did, and the state that the cluster was in once they were healed.

    ``heal_error`` says why the faults could not be healed, and is otherwise empty.
    """

    steps: Sequence[StepOutcome] = ()
    heal_error: str = ""
    readiness: Readiness = field(default_factory=Readiness)
    exits: Exits = field(default_factory=Exits)

    @property
    def host_errors(self) -> dict[str, str]:
        """The error for each host that did not report the state of its programs."""
        return {**self.exits.errors, **self.readiness.errors}


@dataclass(frozen=True)
class ChaosRun:
    """The input of the rules."""

    plan: Planned
    recorded: RecordedRun
    aftermath: Aftermath

    @cached_property
    def load_began(self) -> float:
        """The Unix time from which the programs must keep running.

        A program may exit while it waits for its peers, before the user's clients begin.
        """
        clients = self.recorded.circumstances.clients
        return first_request(self.recorded.operations, clients) if clients else -math.inf

    @property
    def has_effective_fault(self) -> bool:
        steps = self.aftermath.steps
        return any(outcome.took_effect and not outcome.step.is_end for outcome in steps)

    def allows(self, allowance: str) -> bool:
        return allowance in self.recorded.circumstances.allow


def first_request(operations: Sequence[Operation], clients: Collection[str]) -> float:
    """Return when one of ``clients`` first began an operation, or infinity if none did.

    The history begins earlier than that if the setup has recorded something.
    """
    starts = (use.began for use in operations if use.process.partition("/")[0] in clients)
    return min(starts, default=math.inf)


def program_exited(run: ChaosRun) -> Iterator[Finding]:
    """A program must not exit under load, unless a fault made it."""
    for ending in run.aftermath.exits.unexpected:
        reason = _describe_exit(ending)
        if ending["at"] < run.load_began or run.allows(PROGRAM_EXITS):
            yield Finding.note(reason)
        else:
            yield Finding.violation(f"{ending['process']} {ending['text']}", reason)


def program_exited_on_a_full_disk(run: ChaosRun) -> Iterator[Finding]:
    """A program may exit while its disk is full, but the user should know."""
    for ending in run.aftermath.exits.while_full:
        yield Finding.note(_describe_exit(ending))


def program_rejected_a_damaged_file(run: ChaosRun) -> Iterator[Finding]:
    """A program may exit or refuse to start after damage to its files, but the user should know."""
    for failure in run.aftermath.readiness.refusing:
        yield Finding.note(
            f"{failure.program} on {failure.host} does not start with its damaged file"
            f" ({_why_not_ready(failure)})"
        )
    for ending in run.aftermath.exits.after_damage:
        yield Finding.note(_describe_exit(ending))


def program_did_not_recover(run: ChaosRun) -> Iterator[Finding]:
    """Every program must be ready again once the faults are healed."""
    if run.allows(NO_RECOVERY) or run.aftermath.heal_error:
        return
    for failure in run.aftermath.readiness.not_ready:
        reason = f"{failure.program} on {failure.host} did not recover: {_why_not_ready(failure)}"
        yield program_is_not_ready(reason, run.recorded)


def faults_were_not_healed(run: ChaosRun) -> Iterator[Finding]:
    """A run says nothing about recovery unless its faults could be healed."""
    if run.aftermath.heal_error:
        yield Finding.unknown(f"the faults could not be healed: {run.aftermath.heal_error}")


def host_was_not_inspected(run: ChaosRun) -> Iterator[Finding]:
    """Every host must say whether its programs are ready, and whether any exited."""
    for host, error in run.aftermath.host_errors.items():
        yield Finding.unknown(f"the programs on {host} could not be checked: {error}")


def no_fault_took_effect(run: ChaosRun) -> Iterator[Finding]:
    """If a schedule has any steps, one of them must inject a fault."""
    if run.aftermath.steps and not run.has_effective_fault:
        yield Finding.unknown("no fault took effect")


def clients_slept_through_the_faults(run: ChaosRun) -> Iterator[Finding]:
    """Some operation must run during a fault, unless a fault left a mark, as a kill does."""
    recorded = run.recorded
    if not (run.has_effective_fault and recorded.circumstances.clients):
        return
    if slept_through(recorded.operations, recorded.circumstances.faults):
        yield Finding.unknown(NO_OPERATION_DURING_ANY_FAULT)


def requested_fault_never_took_effect(run: ChaosRun) -> Iterator[Finding]:
    """Each kind of fault that the user named must take effect in some run of the series."""
    steps = run.aftermath.steps
    tested_names = fault_names(outcome.step for outcome in steps if outcome.took_effect)
    for name in sorted(run.plan.required - tested_names):
        reason = f"'{name}' never took effect, so it was not tested"
        attempts = [outcome for outcome in steps if name in fault_names([outcome.step])]
        yield Finding.unknown(f"{reason}: {attempts[-1].why_missed}" if attempts else reason)


def step_had_no_effect(run: ChaosRun) -> Iterator[Finding]:
    """Every step must take effect, unless the schedule is random and some fault did.

    Random steps are excused because they may race with each other.
    """
    is_excused = run.allows(IDLE_FAULTS) or (not run.plan.is_strict and run.has_effective_fault)
    missed_steps = [outcome for outcome in run.aftermath.steps if not outcome.took_effect]
    for outcome in missed_steps:
        if not is_excused:
            yield Finding.unknown(outcome.why_missed)
        elif outcome.effect is Effect.FAILED:  # an idle partition gets its note from the checker
            yield Finding.note(outcome.why_missed)


def _describe_exit(ending: Exit) -> str:
    text = exit_line(ending).text
    if "during" in ending and "damaged_file" not in ending:
        text += "; if that is expected, set may_exit = true for the fault"
    return text


def _why_not_ready(failure: NotReady) -> str:
    return failure.reason.splitlines()[0].rstrip(":")  # the other lines quote the program's log


PROGRAM_RULES = (
    program_exited,
    program_exited_on_a_full_disk,
    program_rejected_a_damaged_file,
    program_did_not_recover,
    faults_were_not_healed,
    host_was_not_inspected,
)
#: A run that breaks one of these rules has tested nothing at all.
IDLE_RULES = (no_fault_took_effect, clients_slept_through_the_faults)
STEP_RULES = (requested_fault_never_took_effect, step_had_no_effect)


class Judged(NamedTuple):
    """A verdict. ``is_idle`` is set if it would be valid, had the faults had any effect."""

    verdict: Verdict
    is_idle: bool


def judge_run(run: ChaosRun, check: Callable[[RecordedRun], Verdict]) -> Judged:
    """Apply the rules, and pass their findings to the workload's ``check`` as circumstances."""
    program_findings = apply_all(PROGRAM_RULES, run)
    idle_findings = apply_all(IDLE_RULES, run)
    step_findings = idle_findings + apply_all(STEP_RULES, run)
    notes = [finding for finding in step_findings + program_findings if finding.is_note]

    circumstances = run.recorded.circumstances
    step_gaps = [finding.reason for finding in step_findings if finding.is_unknown]
    if run.allows(IDLE_FAULTS):
        notes += map(Finding.note, step_gaps)
        step_gaps = []
    elif step_gaps and circumstances.clients:  # `fab chaos` has no `allow`
        step_gaps[0] = with_allow_hint(step_gaps[0], IDLE_FAULTS)

    circumstances = including(program_findings, circumstances)
    circumstances = replace(
        circumstances,
        gaps=[*circumstances.gaps, *step_gaps],
        # The history's rules would reject any idle partition, even in a random schedule.
        allow=[*circumstances.allow, IDLE_FAULTS],
    )
    verdict = check(RecordedRun(run.recorded.operations, circumstances))

    problems = {finding.reason for finding in verdict.findings if not finding.is_note}
    is_idle = bool(idle_findings and step_gaps) and problems.issubset(step_gaps)
    return Judged(verdict.with_notes(notes), is_idle)


def including(findings: Sequence[Finding], circumstances: Circumstances) -> Circumstances:
    """Add violations and missing evidence to the circumstances of a history."""
    violations = [finding for finding in findings if finding.is_violation]
    failures = [(violation.anomalies[0], violation.reason) for violation in violations]
    gaps = [finding.reason for finding in findings if finding.is_unknown]
    return replace(
        circumstances,
        failures=[*failures, *circumstances.failures],
        gaps=[*circumstances.gaps, *gaps],
    )
