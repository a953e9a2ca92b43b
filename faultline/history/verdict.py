"""The verdict of a check, with its reason and supporting evidence."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, TypeVar

from faultline.history.evidence import Circumstances, Evidence
from faultline.history.operation import OK, Operation
from provision.reporting.result import Result

VALID, INVALID, UNKNOWN = "valid", "invalid", "unknown"
#: The maximum number of reasons to list in a verdict.
REASONS = 5
A = TypeVar("A", bound=Mapping[str, object])


def abridged(reasons: Sequence[str]) -> list[str]:
    """Return the first few distinct reasons, followed by a count of the rest."""
    shown = [*dict.fromkeys(reasons)]
    if len(shown) > REASONS:
        shown[REASONS:] = [f"and {len(shown) - REASONS:,} more"]
    return shown


@dataclass(frozen=True, repr=False)
class Verdict:
    """The result of checking a history. It is truthy only if the history is valid.

    - ``verdict``: "valid", "invalid" or "unknown".
    - ``reason``: a human-readable explanation.
    - ``witness``: a few operations that are enough to prove a violation, sorted by start time.
    - ``start``: the time at which the history started.
    - ``evidence``: operation counts per client and per fault.
    - ``lost``: for each element that a set lost, the operation that acknowledged it.
    - ``given``: the additional inputs needed to repeat the check.
    """

    verdict: str
    reason: str
    witness: tuple[Operation, ...] = ()
    start: float = 0.0
    evidence: Evidence = field(default=Evidence({}, ()), hash=False)
    lost: tuple[Operation, ...] = ()
    given: Circumstances = field(default=Circumstances(), hash=False)

    @classmethod
    def of(cls, wrong: Sequence[str], inconclusive: Sequence[str], right: str = "") -> Verdict:
        """Combine findings into a verdict. Violations take precedence over inconclusive checks."""
        reasons = abridged(wrong or inconclusive)
        reasons[:-1] = [reason.removesuffix(".") for reason in reasons[:-1]]
        return cls(
            INVALID if wrong else UNKNOWN if inconclusive else VALID, "; ".join(reasons) or right
        )

    @classmethod
    def of_violations(cls, violations: Sequence[Verdict]) -> Verdict:
        """Combine invalid verdicts into one. Losses come first, starting with the earliest."""
        ordered = sorted(violations, key=lambda one: one.lost[0].ended if one.lost else math.inf)
        shown = {id(one): one for found in ordered[:REASONS] for one in found.witness}
        return replace(
            cls.of([found.reason for found in ordered], ()),
            witness=tuple(sorted(shown.values(), key=lambda one: one.began)),
            lost=tuple(one for found in ordered for one in found.lost),
        )

    def __bool__(self) -> bool:
        return self.verdict == VALID

    def __repr__(self) -> str:
        return f"{self.verdict}: {self.reason}"

    def __str__(self) -> str:
        return self.text(self.start)

    def text(self, zero: float) -> str:
        """Format the verdict's reason, the offending operations and the operation counts.

        Times are shown in seconds since the timestamp ``zero``.
        """
        width = max((len(operation.process) for operation in self.witness), default=0)
        lines = [
            f"{one.began - zero:8.3f} to {one.ended - zero:.3f} s  {one.process:{width}}  {one}"
            + ("" if one.result == OK else " (refused)" if one.was_refused else " (no response)")
            for one in self.witness
        ]
        return "\n".join([repr(self), *lines, *self.evidence.lines(zero)])

    def as_json(self) -> dict[str, Any]:
        return {
            "verdict": self.verdict,
            "reason": self.reason,
            "witness": [vars(operation) for operation in self.witness],
            "evidence": self.evidence.as_json(),
        }

    def result(self, answer: A, lines: Sequence[str]) -> Result[A]:
        """Convert the verdict to a command result, with exit code 1 if invalid or 2 if unknown."""
        text = "\n".join(lines)
        return Result(
            answer,
            lines,
            failed=text if self.verdict == INVALID else "",
            unknown=text if self.verdict == UNKNOWN else "",
        )
