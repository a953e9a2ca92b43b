"""An operation, and the file of a history: a line of JSON for each."""

from __future__ import annotations

import json
import math
import re
from dataclasses import dataclass
from sys import intern
from typing import Any

import msgspec

from faultline.history.values import plain
from provision.reporting.exit_codes import UsageError
from provision.reporting.formats import plural, sentence

#: Values of ``result``. A failed operation had no effect; an unknown one may have one at any later
#: time.
OK, FAIL, UNKNOWN = "ok", "fail", "unknown"
#: Values of ``kind`` that the judges know. A chaos run has others.
REGISTERS, SETS = ("write", "read", "swap"), ("add", "read_all")
READS = ("read", "read_all")
#: Seconds since 1970 are in this range from 2001 to 2286.
EARLIEST, LATEST = 1e9, 1e10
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
        elif self.kind == "read_all" and isinstance(self.value, list):
            value = plural(len(self.value), "element")
        separator = ": " if self.kind.startswith("read") else " "
        return f"{self.kind} {self.of}{separator}{shortened(value)}"

    def line(self) -> str:
        """Return the operation as JSON, without an empty error."""
        fields = {name: value for name, value in vars(self).items() if name != "error" or value}
        return json.dumps(fields | {"value": plain(self.value)})


def shortened(value: str) -> str:
    return value if len(value) <= SHOWN else f"{value[:SHOWN]}..."


class _Line(msgspec.Struct, gc=False):
    """An operation as any language may write it. Other keys are ignored."""

    process: str | int
    kind: str
    of: str | int
    began: float
    ended: float
    result: str
    value: Any = ...
    error: Any = None


_decode = msgspec.json.Decoder(_Line).decode


def read(text: str, file: str = "history", *, strict: bool = False) -> list[Operation]:
    """Parse a history. Raises UsageError, which names the file and the line.

    ``strict`` also refuses kinds that no judge knows, and times that are no seconds since 1970.
    """
    operations = []
    # Not `splitlines`: it would copy the text, and also split at U+2028 inside a string.
    for number, found in enumerate(re.finditer(r"(?m)^.*", text.removeprefix("\ufeff")), 1):
        if not (line := found[0].strip()):
            continue
        try:
            operations.append(_operation(line, strict))
        except (ValueError, RecursionError) as error:
            message = f"{file}, line {number}: {sentence(error)} See docs/formats.md."
            raise UsageError(message) from None
    return operations


def _operation(text: str, strict: bool) -> Operation:
    """Parse a line. Raises ValueError."""
    try:
        line = _decode(text)
    except ValueError:  # Python also writes NaN and lone surrogates, which msgspec refuses
        line = msgspec.convert(_loads(text), _Line)
    if not -math.inf < line.began <= line.ended < math.inf:
        if line.ended < line.began:
            raise ValueError("The operation ended before it began.")
        raise ValueError("Timestamps must be finite.")
    if line.result not in (OK, FAIL, UNKNOWN):
        raise ValueError(f"'result' must be ok, fail or unknown, got {line.result!r}.")
    if line.kind == "swap" and not (isinstance(line.value, list) and len(line.value) == 2):
        raise ValueError("The value of a swap must be [old, new].")
    if strict:
        _require_known(line)
    return Operation(
        intern(str(line.process)),
        intern(line.kind),
        intern(str(line.of)),
        line.began,
        line.ended,
        intern(line.result),
        None if line.value is ... else line.value,
        str(line.error or ""),
    )


def _loads(text: str) -> Any:
    try:
        return json.loads(text)
    except json.JSONDecodeError as error:  # its message would name line 1
        raise ValueError(
            f"Invalid JSON: {error.msg.removesuffix(' at')} at column {error.colno}."
        ) from None


def _require_known(line: _Line) -> None:
    """Raise ValueError if the judges or a timeline would misread the line."""
    if line.began < EARLIEST:
        raise ValueError(
            f"'began' must be in seconds since 1970, got {line.began:g}. Add the start time to"
            " relative timestamps. Chaos runs are already recorded and do not need importing."
        )
    if line.ended >= LATEST:
        units = {1e3: "milliseconds", 1e6: "microseconds", 1e9: "nanoseconds"}
        hints = (
            f" If it is in {unit}, divide by {factor:,.0f}."
            for factor, unit in units.items()
            if EARLIEST <= line.ended / factor < LATEST
        )
        raise ValueError(
            f"'ended' must be in seconds since 1970, got {line.ended:.0f}.{next(hints, '')}"
        )
    if line.kind not in REGISTERS and line.kind not in SETS:
        raise ValueError(f"'kind' must be one of {', '.join(REGISTERS + SETS)}, got {line.kind!r}.")
    if line.value is ... and line.kind not in READS:
        raise ValueError(f"The {line.kind} operation is missing the 'value' key.")
