"""An operation, and the file of a history: a line of JSON for each."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

from faultline.history.values import plain
from provision.exit_codes import UsageError

#: Values of ``result``. A failed operation had no effect; an unknown one may have one at any later
#: time.
OK, FAIL, UNKNOWN = "ok", "fail", "unknown"
#: Most characters of a value that people see.
SHOWN = 60


@dataclass
class Operation:
    """One operation.

    ``process`` did it, one operation at a time; ``of`` is its key, job or command. ``began`` and
    ``ended`` are seconds since the epoch, or since the start of a chaos run. ``value`` is what was
    written or read: [old, new] for a swap. ``error`` says why there is no answer.
    """

    process: str
    kind: str
    of: str
    began: float
    ended: float
    result: str
    value: Any = None
    error: str = ""

    def fail(self, reason: str = "") -> None:
        """Say that the operation certainly had no effect."""
        self.result, self.error = FAIL, reason

    def __str__(self) -> str:
        """Return what it did: `write x 5`, `swap x 5 -> 6`, `read x: 6`."""
        value = repr(self.value)
        if self.kind == "swap":
            value = f"{self.value[0]!r} -> {self.value[1]!r}"
        elif self.kind == "read_all":
            value = f"{len(self.value)} elements"
        return f"{self.kind} {self.of}{':' * self.kind.startswith('read')} {shortened(value)}"

    def line(self) -> str:
        """Return the operation as JSON, without an empty error."""
        fields = {name: value for name, value in vars(self).items() if name != "error" or value}
        return json.dumps(plain(fields))


def shortened(value: str) -> str:
    return value if len(value) <= SHOWN else f"{value[:SHOWN]}..."


def read(text: str, file: str = "history") -> list[Operation]:
    """Parse a history. Raises UsageError, which names the file and the line."""
    operations = []
    for number, line in enumerate(text.splitlines(), 1):
        try:
            operation = Operation(**json.loads(line))
            if operation.ended - operation.began < 0:
                raise ValueError("it ended before it began")
            if operation.result not in (OK, FAIL, UNKNOWN):
                raise ValueError(f"result {operation.result!r} is none of ok, fail and unknown")
            if operation.kind == "swap" and len(operation.value) != 2:
                raise ValueError("the value of a swap is [old, new]")
        except (ValueError, TypeError) as error:
            message = f"{file}, line {number}: {error}: not as docs/formats.md describes"
            raise UsageError(message) from None
        operations.append(operation)
    return operations
