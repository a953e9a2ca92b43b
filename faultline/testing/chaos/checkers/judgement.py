"""Run the checks on the history of a chaos run, and combine their findings into its verdict."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, NotRequired, TypedDict

from faultline.cluster.runs.run_folders import HISTORY
from faultline.history.circumstances import Circumstances, Fault
from faultline.history.fault_rules import no_success_after_last_fault
from faultline.history.findings import Finding, apply_all
from faultline.history.operation import OK, UNKNOWN, Operation
from faultline.history.operation import read as read_history
from faultline.history.recorded_run import RecordedRun
from faultline.history.verdict import Verdict, abridged
from faultline.testing.chaos.checkers import messages
from faultline.testing.chaos.checkers.checks import FAULT_RULES, applicable_checks
from faultline.testing.chaos.checkers.history import (
    ChaosHistory,
    FailedRead,
    PlannedFault,
    decode,
)

#: A fault that was due to heal within this many seconds of its injection is instantaneous.
INSTANT_SECONDS = 0.01


class CheckedRun(TypedDict):
    """The verdict on a recorded run. The optional keys describe a chaos run."""

    #: The name of the run.
    run: str
    #: `valid`, `invalid`, or `unknown` if the run proves neither.
    verdict: str
    #: An explanation of the verdict.
    reason: str
    #: A few operations that prove a violation, or an empty list. Each has `process` (the client),
    #: `kind`, `of` (the key or job), `began`, `ended`, `result` (`ok`, `fail` or `unknown`),
    #: `value`, `error` and `refused`. Times are Unix times, or seconds since the start of a chaos
    #: run.
    witness: list[dict[str, Any]]
    #: How many operations were `answered`, `refused` and `unanswered`. `clients` has these three
    #: numbers for each client, and `faults` lists them for each fault, with its `text`, `began` and
    #: `ended`. `notes` lists caveats that did not affect the verdict.
    evidence: dict[str, Any]
    #: A warning that no history was checked, if a program had no clients. Otherwise empty.
    caveat: NotRequired[str]
    #: The violations that each checker found, by the property that it checks.
    findings: NotRequired[dict[str, list[str]]]
    #: How many reads, jobs or hosts each checker examined. The keys are the same as in `findings`.
    seen: NotRequired[dict[str, int]]
    #: What each checker could not examine, and why. The keys are the same as in `findings`.
    unseen: NotRequired[dict[str, list[str]]]
    #: The names of the jobs that the run started.
    jobs: NotRequired[list[str]]
    #: How many faults of each type took effect.
    faults: NotRequired[dict[str, int]]
    #: The steps of the scenario that did not take effect, each with its error.
    failed: NotRequired[list[str]]
    #: The number of successful reads by the clients.
    reads: NotRequired[int]
    #: The number of reads that failed.
    failed_reads: NotRequired[int]
    #: Statistics for the `slow-job` workload, and otherwise empty: the job's `splits`, how many
    #: were counted `before` the scenario started and were still to be counted `after` the partition
    #: began, the longest partition in `cut_seconds`, and the numbers of `takeovers` and
    #: `adoptions`.
    figures: NotRequired[dict[str, float]]


class Judgement(CheckedRun):
    """The verdict on one chaos run, with a summary of what happened.

    Every key except `smallest` is always present.
    """

    #: The seed that generated the scenario, or None with `schedule` or `replay`.
    seed: NotRequired[int | None]
    #: The path of the smallest scenario that still fails. Only present if the run was invalid and
    #: its scenario was minimized.
    smallest: NotRequired[str]


def judged(run: str, text: str) -> Judgement:
    """Parse and check a run's history. Raises UsageError if it is malformed."""
    return judge(read_history(text, HISTORY), run)


def judge(operations: Sequence[Operation], run: str = "") -> Judgement:
    """Return the verdict on a chaos run.

    A run is invalid if any rule finds a violation. It is only valid if every check examined
    something and skipped nothing, and if the faults were really put to the test.
    """
    history = decode(operations)
    reads = _reads_during_faults(history)
    results = {check.key: check.run(history) for check in applicable_checks(history)}

    findings = apply_all(FAULT_RULES, history)
    if reads.operations:
        findings += no_success_after_last_fault(reads)
    for result in results.values():
        findings += result.findings
    findings += map(Finding.note, history.notes)

    caveat = _caveat(history)
    verdict = _verdict(findings, reads, messages.valid(caveat)).as_json()
    return Judgement(
        run=run,
        verdict=verdict["verdict"],
        reason=verdict["reason"],
        witness=verdict["witness"],
        evidence=verdict["evidence"],
        caveat=caveat,
        findings={key: _violations(result.findings) for key, result in results.items()},
        seen={key: result.examined for key, result in results.items()},
        unseen={key: _unknowns(result.findings) for key, result in results.items()},
        jobs=history.jobs,
        faults=_count_by_kind(history.faults),
        failed=[messages.about(step.command, step.error) for step in history.failed_steps],
        reads=len(history.reads),
        failed_reads=len(_failed_client_reads(history)),
        figures=history.figures,
    )


def _verdict(findings: Sequence[Finding], reads: RecordedRun, if_valid: str) -> Verdict:
    """Combine findings. The report lists them by check, so only the first witness is kept."""
    verdict = Verdict.of(_violations(findings), _unknowns(findings), if_valid)
    witness = next((finding.witness for finding in findings if finding.witness), ())
    notes = abridged([finding.reason for finding in findings if finding.is_note])
    return replace(verdict, witness=witness, evidence=replace(reads.evidence, notes=notes))


def _violations(findings: Iterable[Finding]) -> list[str]:
    return [finding.reason for finding in findings if finding.is_violation]


def _unknowns(findings: Iterable[Finding]) -> list[str]:
    return [finding.reason for finding in findings if finding.is_unknown]


def _caveat(history: ChaosHistory) -> str:
    """Say what the verdict does not cover. A chaos run has clients only for the word count.

    A run without clients can still be valid, because scripts use it to check recovery.
    """
    if not history.has_workload:
        return messages.NO_HISTORY
    return messages.NO_HISTORY_OF_PROGRAMS if history.readiness else ""


def _count_by_kind(faults: Iterable[PlannedFault]) -> dict[str, int]:
    return dict(Counter(fault.kind for fault in faults if fault.took_effect))


def _failed_client_reads(history: ChaosHistory) -> list[FailedRead]:
    return [read for read in history.failed_reads if not read.was_too_early]


def _reads_during_faults(history: ChaosHistory) -> RecordedRun:
    """Return the reads and the injected faults in the form that faultline.history works with."""
    operations = [
        Operation(read.replica, "read", read.job, read.began, read.ended, OK)
        for read in [*history.reads, *history.final_reads]
    ]
    # The result is unknown, because a read that is marked as failed would count as refused.
    operations += [
        Operation(read.replica, "read", read.job, read.began, read.ended, UNKNOWN)
        for read in [*_failed_client_reads(history), *history.failed_final_reads]
    ]
    faults = [_as_fault(fault, history) for fault in history.faults if fault.took_effect]
    return RecordedRun(operations, Circumstances(faults))


def _as_fault(fault: PlannedFault, history: ChaosHistory) -> Fault:
    """Convert an injected fault to the format used by `fab faults`."""
    ended = fault.began  # a kill, for example, takes no time
    if fault.until is not None and fault.until > fault.ended + INSTANT_SECONDS:
        ended = fault.until
    for vanished in history.vanished_faults:
        if vanished.began == fault.began:
            ended = min(ended, vanished.ended)
    return {
        "id": f"{fault.kind} at {fault.began}",
        "fault": fault.kind,
        "traits": (),
        "host": "",
        "target": "",
        "text": fault.command,
        "began": fault.began,
        "ended": ended,
    }
