"""Combine the findings of a check into a verdict, and present it to the user."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, TypeVar

from faultline.history.circumstances import Circumstances
from faultline.history.differences import lookalike_notes
from faultline.history.evidence import Evidence
from faultline.history.findings import INVALID, UNKNOWN, VALID, Finding, worst_of_each_subject
from faultline.history.operation import Operation, by_begin
from faultline.history.recorded_run import RecordedRun
from faultline_common.reporting.escaping import escape_controls
from faultline_common.reporting.result import Result

__all__ = ["INVALID", "UNKNOWN", "VALID", "Verdict", "abridged", "with_allow_hint"]

#: The maximum number of reasons to list in a verdict.
REASONS = 5
Answer = TypeVar("Answer", bound=Mapping[str, object])


@dataclass(frozen=True, repr=False)
class Verdict:
    """The result of checking a history. It is truthy only if the history is valid.

    - ``verdict``: "valid", "invalid" or "unknown".
    - ``reason``: a human-readable explanation.
    - ``witness``: a few operations that are enough to prove a violation, sorted by start time.
      With a model, these are the call that no order explains, and a few calls around it.
    - ``start``: the time at which the history started.
    - ``evidence``: operation counts per client and per fault.
    - ``lost``: for each element that a set lost, the operation that acknowledged it.
    - ``given``: the additional inputs needed to repeat the check.
    - ``anomalies``: the type of each violation, such as "lost" or "not-linearizable".
    """

    verdict: str
    reason: str
    witness: tuple[Operation, ...] = ()
    start: float = 0.0
    evidence: Evidence = field(default=Evidence({}, ()), hash=False)
    lost: tuple[Operation, ...] = ()
    given: Circumstances = field(default=Circumstances(), hash=False)
    anomalies: tuple[str, ...] = ()
    #: Everything that the rules reported. Findings that the test waived have become notes.
    findings: tuple[Finding, ...] = ()

    @classmethod
    def of(cls, violations: Sequence[str], unknowns: Sequence[str], if_valid: str = "") -> Verdict:
        """Combine reasons into a verdict. Violations take precedence over missing evidence."""
        if violations:
            return cls(INVALID, _joined(violations))
        if unknowns:
            return cls(UNKNOWN, _joined(unknowns))
        return cls(VALID, if_valid)

    @classmethod
    def of_findings(cls, findings: Iterable[Finding], run: RecordedRun, if_valid: str) -> Verdict:
        """Return the verdict of the worst finding that the test has not waived with `allow`.

        The findings that did not decide the verdict become its notes. ``if_valid`` is the reason
        for a valid verdict.
        """
        findings = [_apply_allowances(finding, run.circumstances.allow) for finding in findings]
        violations = [finding for finding in findings if finding.is_violation]
        unknowns = [finding.reason for finding in findings if finding.is_unknown]
        caveats = worst_of_each_subject(finding for finding in findings if finding.is_note)
        notes = [caveat.reason for caveat in caveats]
        if violations:
            verdict = cls._of_violations(violations)
            notes += unknowns
        elif unknowns:
            verdict = cls(UNKNOWN, _joined(unknowns))
        elif notes:
            verdict = cls(VALID, f"{if_valid}, but {notes[0]}")
        else:
            verdict = cls(VALID, if_valid)
        return replace(
            verdict,
            start=run.start,
            evidence=replace(run.evidence, notes=abridged(notes)),
            given=run.circumstances,
            findings=tuple(findings),
        )

    @classmethod
    def _of_violations(cls, violations: Sequence[Finding]) -> Verdict:
        """Combine violations. Losses come first, starting with the earliest."""
        violations = sorted(violations, key=_time_of_first_loss)
        listed = violations[:REASONS]
        witness = [operation for violation in listed for operation in violation.witness]
        anomalies = [anomaly for violation in violations for anomaly in violation.anomalies]

        # Violations can share operations and anomalies, but the verdict names each only once.
        distinct_witness = {id(operation): operation for operation in witness}.values()
        distinct_anomalies = dict.fromkeys(anomalies)
        return cls(
            INVALID,
            _joined([violation.reason for violation in violations]),
            witness=tuple(sorted(distinct_witness, key=by_begin)),
            lost=tuple(add for violation in violations for add in violation.lost),
            anomalies=tuple(distinct_anomalies),
        )

    def with_notes(self, notes: Iterable[Finding]) -> Verdict:
        """Return the verdict with further notes, except for those that it already has."""
        known = {finding.reason for finding in self.findings}
        new = [note for note in notes if note.reason not in known]
        shown = [*self.evidence.notes, *abridged([note.reason for note in new])]
        evidence = replace(self.evidence, notes=shown)
        return replace(self, evidence=evidence, findings=(*self.findings, *new))

    def __bool__(self) -> bool:
        return self.verdict == VALID

    def __repr__(self) -> str:
        return escape_controls(f"{self.verdict}: {self.reason}")

    def __str__(self) -> str:
        return self.text(self.start)

    def text(self, zero: float) -> str:
        """Format the verdict's reason, the offending operations and the operation counts.

        Times are shown in seconds since the timestamp ``zero``.
        """
        lines = [repr(self)]
        width = max((len(operation.process) for operation in self.witness), default=0)
        for operation in self.witness:
            span = f"{operation.began - zero:8.3f} to {operation.ended - zero:.3f} s"
            lines.append(f"{span}  {operation.process:{width}}  {operation}{operation.outcome}")
        lines += lookalike_notes(self.witness, zero)
        return escape_controls("\n".join(lines + self.evidence.lines(zero)))

    def as_json(self) -> dict[str, Any]:
        return {
            "verdict": self.verdict,
            "reason": self.reason,
            "witness": [operation.as_json() for operation in self.witness],
            "evidence": self.evidence.as_json(),
        }

    def result(self, answer: Answer, lines: Sequence[str]) -> Result[Answer]:
        """Convert the verdict to a command result, with exit code 1 if invalid or 2 if unknown."""
        text = "\n".join(lines)
        if self.verdict == INVALID:
            return Result(answer, lines, failed=text)
        return Result(answer, lines, unknown=text if self.verdict == UNKNOWN else "")


def with_allow_hint(reason: str, allowance: str) -> str:
    return f'{reason} (if this is intended, pass allow="{allowance}")'


def abridged(reasons: Sequence[str]) -> list[str]:
    """Return the first few distinct reasons, followed by a count of the rest."""
    shown = list(dict.fromkeys(reasons))
    if len(shown) > REASONS:
        shown[REASONS:] = [f"and {len(shown) - REASONS:,} more"]
    return shown


def _apply_allowances(finding: Finding, allow: Sequence[str]) -> Finding:
    """Turn a waived finding into a note. If a finding could be waived, say how."""
    if finding.waived_by in allow:
        return Finding.note(finding.reason)
    if finding.waived_by and finding.is_unknown:
        return replace(finding, reason=with_allow_hint(finding.reason, finding.waived_by))
    return finding


def _time_of_first_loss(violation: Finding) -> float:
    return violation.lost[0].ended if violation.lost else math.inf


def _joined(reasons: Sequence[str]) -> str:
    *earlier, last = abridged(reasons)
    return "; ".join([*(reason.removesuffix(".") for reason in earlier), last])
