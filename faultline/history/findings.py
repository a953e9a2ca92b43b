"""What a rule reports. `Verdict.of_findings` combines the findings of all rules into a verdict."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from faultline.history.operation import Operation

VALID = "valid"
INVALID = "invalid"
UNKNOWN = "unknown"


@dataclass(frozen=True)
class Finding:
    """One thing that a rule noticed: a violation, a lack of evidence, or a note.

    - ``verdict``: the best verdict that a history with this finding can get.
    - ``reason``: the message for the user.
    - ``witness``: a few operations that are enough to prove a violation.
    - ``anomalies``: the types of the violation, such as "lost", starting with the main one.
    - ``lost``: for each element that a set lost, the operation that acknowledged it.
    - ``waived_by``: the value of `allow` that turns this finding into a note, if there is one.
    """

    verdict: str
    reason: str
    witness: tuple[Operation, ...] = ()
    anomalies: tuple[str, ...] = ()
    lost: tuple[Operation, ...] = ()
    waived_by: str = ""

    @classmethod
    def violation(cls, anomaly: str, reason: str, witness: Iterable[Operation] = ()) -> Finding:
        """Report something that a correct system cannot have done."""
        return cls(INVALID, reason, tuple(witness), (anomaly,))

    @classmethod
    def unknown(cls, reason: str, *, waived_by: str = "") -> Finding:
        """Report that the evidence for a valid verdict is missing."""
        return cls(UNKNOWN, reason, waived_by=waived_by)

    @classmethod
    def note(cls, reason: str) -> Finding:
        """Report something that the user should know, but that does not affect the verdict."""
        return cls(VALID, reason)

    @property
    def is_violation(self) -> bool:
        return self.verdict == INVALID

    @property
    def is_unknown(self) -> bool:
        return self.verdict == UNKNOWN

    @property
    def is_note(self) -> bool:
        return self.verdict == VALID
