"""A verdict: valid, invalid or unknown, why, and on what evidence."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from faultline.history.evidence import Circumstances, Evidence
from faultline.history.operation import FAIL, OK, Operation
from provision.reporting.result import Result

VALID, INVALID, UNKNOWN = "valid", "invalid", "unknown"
#: Most sentences in a reason.
REASONS = 5
A = TypeVar("A", bound=Mapping[str, object])


@dataclass(frozen=True, repr=False)
class Verdict:
    """``verdict`` is valid, invalid or unknown, and ``reason`` says why; only a valid one is true.

    ``witness`` is a small part of the history, in the order of begins, that proves an error by
    itself. The history began at ``start``. ``lost`` has the operation that acknowledged each
    element which a set has lost.
    """

    verdict: str
    reason: str
    witness: tuple[Operation, ...] = ()
    start: float = 0.0
    evidence: Evidence = field(default=Evidence({}, ()), hash=False)
    lost: tuple[Operation, ...] = ()
    given: Circumstances = field(default=Circumstances(), hash=False)

    @classmethod
    def of(cls, wrong: Sequence[str], doubts: Sequence[str], right: str = "") -> Verdict:
        """Return invalid if anything is wrong, else unknown if there is a doubt, else valid."""
        reasons = [*dict.fromkeys(wrong or doubts)]
        if len(reasons) > REASONS:
            reasons[REASONS:] = [f"and {len(reasons) - REASONS:,} more"]
        reasons[:-1] = [reason.removesuffix(".") for reason in reasons[:-1]]
        return cls(INVALID if wrong else UNKNOWN if doubts else VALID, "; ".join(reasons) or right)

    def __bool__(self) -> bool:
        return self.verdict == VALID

    def __repr__(self) -> str:
        return f"{self.verdict}: {self.reason}"

    def __str__(self) -> str:
        return self.text(self.start)

    def text(self, zero: float) -> str:
        """Return the reason, the witness and the evidence, with times in seconds since ``zero``."""
        width = max((len(operation.process) for operation in self.witness), default=0)
        lines = [
            f"{one.began - zero:8.3f} to {one.ended - zero:.3f} s  {one.process:{width}}  {one}"
            + {OK: "", FAIL: " (refused)"}.get(one.result, " (no response)")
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
        """Return the result of a command, with exit code 1 if invalid and 2 if unknown."""
        text = "\n".join(lines)
        return Result(
            answer,
            lines,
            failed=text if self.verdict == INVALID else "",
            unknown=text if self.verdict == UNKNOWN else "",
        )
