"""A verdict: valid, invalid or unknown, and why."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from faultline.history.operation import Operation

VALID, INVALID, UNKNOWN = "valid", "invalid", "unknown"


@dataclass(frozen=True, repr=False)
class Verdict:
    """``verdict`` is valid, invalid or unknown, and ``reason`` says why; only a valid one is true.

    ``witness`` is a small part of the history, in the order of begins, that proves an error by
    itself. The history began at ``start``.
    """

    verdict: str
    reason: str
    witness: tuple[Operation, ...] = ()
    start: float = 0.0

    def __bool__(self) -> bool:
        return self.verdict == VALID

    def __repr__(self) -> str:
        return f"{self.verdict}: {self.reason}"

    def __str__(self) -> str:
        return self.text(self.start)

    def text(self, zero: float) -> str:
        """Return the reason and the witness, with times in seconds since ``zero``."""
        width = max((len(operation.process) for operation in self.witness), default=0)
        lines = [
            f"{one.began - zero:8.3f} to {one.ended - zero:.3f} s  {one.process:{width}}  {one}"
            for one in self.witness
        ]
        return "\n".join([repr(self), *lines])

    def as_json(self) -> dict[str, Any]:
        witness = [vars(operation) for operation in self.witness]
        return {"verdict": self.verdict, "reason": self.reason, "witness": witness}
