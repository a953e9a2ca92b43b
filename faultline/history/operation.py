"""Operations and the history file format, which has one JSON object per line."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from operator import attrgetter
from sys import intern
from typing import Any, TypeVar

import msgspec

from faultline.history.values import plain
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.wording import plural, sentence

#: Values of ``result``. A failed operation had no effect. An unknown operation may take effect at
#: any later time.
OK = "ok"
FAIL = "fail"
UNKNOWN = "unknown"
#: The values of ``kind`` that the consistency checkers support. Chaos runs use additional kinds.
REGISTERS = ("write", "read", "swap")
SETS = ("add", "read_all")
COUNTERS = ("increment", "read_counter")
KINDS = REGISTERS + SETS + COUNTERS
READS = ("read", "read_all", "read_counter")
#: The range of plausible Unix timestamps, covering the years 2001 to 2286.
EARLIEST = 1e9
LATEST = 1e10
#: Values longer than this many characters are truncated for display.
SHOWN = 60
BYTE_ORDER_MARK = "\ufeff"
T = TypeVar("T")
K = TypeVar("K")
by_begin = attrgetter("began")
by_end = attrgetter("ended")


@dataclass
class Operation:
    """One operation in a history.

    - ``process``: the client that performed it. Each client performs one operation at a time.
    - ``kind``: the type of operation, such as "read" or "write".
    - ``of``: the key, job or command that it applies to.
    - ``began``, ``ended``: seconds since the epoch, or since the start of a chaos run.
    - ``result``: "ok", "fail" (it had no effect) or "unknown" (it may have had an effect).
    - ``value``: the value written or read, the amount of an increment, or [old, new] for a swap.
    - ``error``: why the operation did not succeed.
    - ``refused``: True for a read that was rejected with an ``error``. See `was_refused`.
    """

    process: str
    kind: str
    of: str
    began: float
    ended: float
    result: str
    value: Any = None
    error: str = ""
    refused: bool = False

    def fail(self, reason: str = "") -> None:
        """Mark the operation as failed. Only call this if it definitely had no effect."""
        self.result = FAIL
        self.error = reason
        self.refused = self.kind in READS

    @property
    def was_refused(self) -> bool:
        """True if the operation was rejected, rather than left without a response.

        Every failed update was rejected, because one that times out has the result "unknown". A
        read has no effect either way, so one that times out also fails, but with an error.
        """
        return self.result == FAIL and (self.refused or self.kind not in READS or not self.error)

    @property
    def was_served(self) -> bool:
        """True if the operation succeeded, or was a swap whose comparison may have failed."""
        return self.result == OK or (self.result == FAIL and self.kind == "swap")

    @property
    def outcome(self) -> str:
        """A remark to show after an operation that did not succeed, such as " (refused)"."""
        if self.result == OK:
            return ""
        return " (refused)" if self.was_refused else " (error)"

    def __str__(self) -> str:
        """Describe the operation, such as `write 'x' 5`, `swap 'x' 5 -> 6` or `read 'x': 6`."""
        action = f"{self.kind} {self.of!r}"
        if self.kind in READS and self.result != OK:  # it did not return a value
            return action

        if self.kind == "swap":
            value = f"{self.value[0]!r} -> {self.value[1]!r}"
        elif self.kind == "read_all" and isinstance(self.value, list):
            value = plural(len(self.value), "element")
        else:
            value = repr(self.value)
        separator = ": " if self.kind.startswith("read") else " "
        return f"{action}{separator}{shortened(value)}"

    def line(self) -> str:
        """Serialize the operation as JSON, omitting the optional fields that are not set."""
        fields = vars(self) | {"value": plain(self.value)}
        for name in ("error", "refused"):
            if not fields[name]:
                del fields[name]
        return json.dumps(fields)


def grouped(items: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    groups: dict[K, list[T]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return groups


def shortened(value: str, length: int = SHOWN) -> str:
    return value if len(value) <= length else f"{value[:length]}..."


class _Line(msgspec.Struct, gc=False):
    """The schema for one line of a history file. Unknown keys are ignored."""

    process: str | int
    kind: str
    of: str | int
    began: float
    ended: float
    result: str
    value: object = ...
    error: object = None
    refused: object = None


_decode = msgspec.json.Decoder(_Line).decode


def read(text: str, file: str = "history", *, strict: bool = False) -> list[Operation]:
    """Parse a history. Raises UsageError with the file name and line number if it is malformed.

    With ``strict``, also reject unsupported kinds and times that are not Unix timestamps.
    """
    operations = []
    # Avoid `splitlines`, which would copy the text and also split at U+2028 inside a string.
    line_matches = re.finditer(r"(?m)^.*", text.removeprefix(BYTE_ORDER_MARK))
    for number, match in enumerate(line_matches, start=1):
        line = match[0].strip()
        if not line:
            continue
        try:
            operations.append(_operation(line, strict))
        except (ValueError, RecursionError) as error:
            message = f"{file}, line {number}: {sentence(error)} See docs/reference/formats.md."
            raise UsageError(message) from None
    return operations


def _operation(text: str, strict: bool) -> Operation:
    """Parse one line of a history. Raises ValueError if it is invalid."""
    try:
        line = _decode(text)
    except ValueError:  # Python's json can write NaN and lone surrogates, which msgspec rejects
        line = msgspec.convert(_loads(text), _Line)

    if line.ended < line.began:
        raise ValueError("The operation ended before it began.")
    if not (math.isfinite(line.began) and math.isfinite(line.ended)):
        raise ValueError("Timestamps must be finite.")
    if line.result not in (OK, FAIL, UNKNOWN):
        raise ValueError(f"'result' must be ok, fail or unknown, got {line.result!r}.")
    if line.kind == "swap" and not (isinstance(line.value, list) and len(line.value) == 2):
        raise ValueError("The value of a swap must be [old, new].")
    if strict:
        _require_known(line)

    # A long history repeats the same few names, so interning them saves memory.
    return Operation(
        intern(str(line.process)),
        intern(line.kind),
        intern(str(line.of)),
        line.began,
        line.ended,
        intern(line.result),
        None if line.value is ... else line.value,
        str(line.error or ""),
        line.refused is True,
    )


def _loads(text: str) -> object:
    try:
        return json.loads(text)
    except json.JSONDecodeError as error:  # the original message would always say "line 1"
        raise ValueError(
            f"Invalid JSON: {error.msg.removesuffix(' at')} at column {error.colno}."
        ) from None


def _require_known(line: _Line) -> None:
    """Raise ValueError if a line has an invalid timestamp, an unknown kind or a missing value."""
    if line.began < EARLIEST:
        raise ValueError(
            f"'began' must be in seconds since 1970, got {line.began:g}. If your timestamps are"
            " relative, add the run's start time to each of them."
        )
    if line.ended >= LATEST:
        hint = _unit_hint(line.ended)
        raise ValueError(f"'ended' must be in seconds since 1970, got {line.ended:.0f}.{hint}")
    if line.kind not in KINDS:
        raise ValueError(f"'kind' must be one of {', '.join(KINDS)}, got {line.kind!r}.")
    if line.value is ... and line.kind not in READS:
        raise ValueError(f"The {line.kind} operation is missing the 'value' key.")


def _unit_hint(timestamp: float) -> str:
    for factor, unit in ((1e3, "milliseconds"), (1e6, "microseconds"), (1e9, "nanoseconds")):
        if EARLIEST <= timestamp / factor < LATEST:
            return f" If your timestamps are in {unit}, divide by {factor:,.0f}."
    return ""
