"""Operations and the history file format, which has one JSON object per line."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import accumulate
from operator import attrgetter
from sys import intern
from typing import Any

import msgspec

from faultline.history.arguments import recorded, restored
from faultline.history.typed_values import CannotRestore, restore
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
CALL = "call"
KINDS = (*REGISTERS, *SETS, *COUNTERS, CALL)
READS = ("read", "read_all", "read_counter")
#: The range of plausible Unix timestamps, covering the years 2001 to 2286.
EARLIEST = 1e9
LATEST = 1e10
#: Values longer than this many characters are truncated for display.
SHOWN = 60
#: How deeply lists and objects can be nested in a value. The checkers compare values recursively.
MAX_DEPTH = 100
TOO_DEEP = f"A value is nested more than {MAX_DEPTH} levels deep. Flatten it, or record a hash."
#: Matches a JSON string, even an unterminated one, or any other text that has no brackets.
_NOT_BRACKETS = re.compile(r'"(?:[^"\\]++|\\.)*+"?|[^"\[\]{}]+')
BYTE_ORDER_MARK = "\ufeff"
#: The fields of an operation that a history file has, but a verdict's witness does not.
_ONLY_IN_FILES = ("typed_value", "typed_arguments", "retired_key")
by_begin = attrgetter("began")
by_end = attrgetter("ended")


@dataclass
class Operation:
    """One operation in a history.

    - ``process``: the client that performed it. Each client performs one operation at a time.
    - ``kind``: the type of operation, such as "read" or "write". It is "call" for all methods.
    - ``of``: the key, job or command that it applies to.
    - ``began``, ``ended``: seconds since the epoch, or since the start of a chaos run.
    - ``result``: "ok", "fail" (it had no effect) or "unknown" (it may have had an effect).
    - ``value``: the value written or read, the amount of an increment, [old, new] for a swap, or
      what a call returned.
    - ``error``: why the operation did not succeed.
    - ``refused``: True for a read that was rejected with an ``error``. See `was_refused`.
    - ``method``, ``arguments``: what a call passed to `History.call`. Otherwise, they are empty.
    - ``has_value``: False for a call whose block did not set ``value``, which is then None.
    - ``typed_value``, ``typed_arguments``: how a history stores the types that JSON lacks. Use
      ``value`` and ``arguments`` instead.
    - ``retired_key``: its key from `History.key`, if the clients have moved on from that key.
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
    method: str = ""
    arguments: Sequence[Any] = ()
    has_value: bool = True
    typed_value: str = field(default="", repr=False, compare=False)
    typed_arguments: str = field(default="", repr=False, compare=False)
    retired_key: str = field(default="", repr=False, compare=False)

    def fail(self, reason: str = "") -> None:
        """Mark the operation as failed. Only call this if it definitely had no effect."""
        self.result = FAIL
        self.error = reason
        self.refused = self.kind in READS

    @property
    def action(self) -> str:
        """The operation's kind, such as "write", or the method of a call, such as "put()"."""
        return f"{self.method}()" if self.kind == CALL else self.kind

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

    @property
    def invocation(self) -> str:
        """A call as it would be written in Python, such as `put('h1-3')`."""
        arguments = [restored(argument) for argument in self.arguments]
        if self.typed_arguments:
            with suppress(CannotRestore, TypeError):
                arguments = list(restore(self.typed_arguments))
        return f"{self.method}({shortened(', '.join(map(repr, arguments)))})"

    def __str__(self) -> str:
        """Describe the operation, such as `write 'x' 5`, `swap 'x' 5 -> 6` or `read 'x': 6`."""
        if self.kind == CALL:
            has_returned = self.has_value and self.result == OK
            returned = f": {shortened(repr(restored(self.value)))}" if has_returned else ""
            return f"{self.of!r}.{self.invocation}{returned}"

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

    def as_json(self) -> dict[str, Any]:
        """Return the fields that apply to this kind of operation."""
        fields = dict(vars(self))
        for name in _ONLY_IN_FILES:
            del fields[name]
        if self.kind == CALL:
            fields["arguments"] = [recorded(argument) for argument in self.arguments]
        else:
            del fields["method"], fields["arguments"], fields["has_value"]
        return fields

    def line(self) -> str:
        """Serialize the operation as JSON, omitting the optional fields that are not set."""
        fields = self.as_json() | {"value": plain(self.value)}
        for name in ("error", "refused"):
            if not fields[name]:
                del fields[name]
        if not fields.pop("has_value", True):
            del fields["value"]
        for name in _ONLY_IN_FILES:
            if text := getattr(self, name):
                fields[name] = text
        return json.dumps(fields)


def grouped[T, K](items: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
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
    method: object = None
    arguments: object = None
    has_value: object = True  # only the witness of a saved verdict has this key
    typed_value: str = ""
    typed_arguments: str = ""
    retired_key: str = ""


_decode = msgspec.json.Decoder(_Line).decode


def read(text: str, file: str = "history", *, strict: bool = False) -> list[Operation]:
    """Parse a history. Raises UsageError with the file name and line number if it is malformed.

    With ``strict``, also reject unsupported kinds, times that are not Unix timestamps and values
    that are nested too deeply.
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


def require_shallow(line: str) -> None:
    """Raise ValueError if a line of a history has a value that is nested too deeply."""
    if line.count("[") + line.count("{") <= MAX_DEPTH:
        return

    brackets = _NOT_BRACKETS.sub("", line)
    depths = accumulate(1 if bracket in "[{" else -1 for bracket in brackets)
    if max(depths, default=0) > MAX_DEPTH + 1:  # the line itself is an object
        raise ValueError(TOO_DEEP)


def _operation(text: str, strict: bool) -> Operation:
    """Parse one line of a history. Raises ValueError if it is invalid."""
    if strict:
        require_shallow(text)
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
    operation = Operation(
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
    if line.typed_value:
        operation.typed_value = line.typed_value
    if line.retired_key:
        operation.retired_key = intern(line.retired_key)
    if line.kind == CALL:
        _add_call_fields(operation, line)
    return operation


def _add_call_fields(call: Operation, line: _Line) -> None:
    """Copy the fields that only a call has. Raises ValueError if one is invalid."""
    if not (line.method and isinstance(line.method, str)):
        raise ValueError(f"The 'method' of a call must be a name, got {line.method!r}.")
    if not isinstance(line.arguments, list | None):
        raise ValueError(f"The 'arguments' of a call must be a list, got {line.arguments!r}.")

    call.method = intern(line.method)
    call.arguments = tuple(map(restored, line.arguments or ()))
    call.typed_arguments = line.typed_arguments
    call.has_value = line.value is not ... and line.has_value is not False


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
    if line.value is ... and line.kind not in (*READS, CALL):
        raise ValueError(f"The {line.kind} operation is missing the 'value' key.")


def _unit_hint(timestamp: float) -> str:
    for factor, unit in ((1e3, "milliseconds"), (1e6, "microseconds"), (1e9, "nanoseconds")):
        if EARLIEST <= timestamp / factor < LATEST:
            return f" If your timestamps are in {unit}, divide by {factor:,.0f}."
    return ""
