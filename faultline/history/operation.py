"""Operations and the history file format, which has one JSON object per line.

An operation's value is normalized for storage (`plain`) and for comparison (`canonical`).
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Set
from dataclasses import dataclass
from decimal import Decimal
from json.encoder import encode_basestring_ascii
from numbers import Integral, Real
from operator import attrgetter
from sys import intern
from typing import Any, TypeVar

import msgspec

from faultline_common.reporting.exit_codes import UsageError
from faultline_common.wording import plural, sentence

#: Values of ``result``. A failed operation had no effect. An unknown operation may take effect at
#: any later time.
OK, FAIL, UNKNOWN = "ok", "fail", "unknown"
#: The values of ``kind`` that the consistency checkers support. Chaos runs use additional kinds.
REGISTERS, SETS = ("write", "read", "swap"), ("add", "read_all")
COUNTERS = ("increment", "read_counter")
KINDS = REGISTERS + SETS + COUNTERS
READS = ("read", "read_all", "read_counter")
#: The range of plausible Unix timestamps, covering the years 2001 to 2286.
EARLIEST, LATEST = 1e9, 1e10
#: Values longer than this many characters are truncated for display.
SHOWN = 60
_SCALARS = frozenset((str, int, float, bool, type(None)))
#: Matches the default `repr` of an object.
_ADDRESS = re.compile(r"<[^<>]* at 0x[0-9a-f]+>")
T = TypeVar("T")
K = TypeVar("K")
by_begin, by_end = attrgetter("began"), attrgetter("ended")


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
        self.result, self.error, self.refused = FAIL, reason, self.kind in READS

    @property
    def was_refused(self) -> bool:
        """True if the operation was rejected, rather than left without a response.

        A read has no effect either way, so one that times out also fails, but with an error.
        """
        return self.result == FAIL and (self.refused or self.kind not in READS or not self.error)

    @property
    def outcome(self) -> str:
        """A remark to show after an operation that did not succeed, such as " (refused)"."""
        return "" if self.result == OK else " (refused)" if self.was_refused else " (error)"

    def __str__(self) -> str:
        """Describe the operation, such as `write 'x' 5`, `swap 'x' 5 -> 6` or `read 'x': 6`."""
        if self.kind in READS and self.result != OK:  # it did not return a value
            return f"{self.kind} {self.of!r}"
        value = repr(self.value)
        if self.kind == "swap":
            value = f"{self.value[0]!r} -> {self.value[1]!r}"
        elif self.kind == "read_all" and isinstance(self.value, list):
            value = plural(len(self.value), "element")
        separator = ": " if self.kind.startswith("read") else " "
        return f"{self.kind} {self.of!r}{separator}{shortened(value)}"

    def line(self) -> str:
        """Serialize the operation as JSON, omitting the optional fields that are not set."""
        optional = ("error", "refused")
        fields = {
            name: value for name, value in vars(self).items() if name not in optional or value
        }
        return json.dumps(fields | {"value": plain(self.value)})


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
    value: Any = ...
    error: Any = None
    refused: Any = None


_decode = msgspec.json.Decoder(_Line).decode


def read(text: str, file: str = "history", *, strict: bool = False) -> list[Operation]:
    """Parse a history. Raises UsageError with the file name and line number if it is malformed.

    With ``strict``, also reject unsupported kinds and times that are not Unix timestamps.
    """
    operations = []
    # Avoid `splitlines`, which would copy the text and also split at U+2028 inside a string.
    for number, found in enumerate(re.finditer(r"(?m)^.*", text.removeprefix("\ufeff")), 1):
        if not (line := found[0].strip()):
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
        line.refused is True,
    )


def _loads(text: str) -> Any:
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
        units = {1e3: "milliseconds", 1e6: "microseconds", 1e9: "nanoseconds"}
        hints = (
            f" If your timestamps are in {unit}, divide by {factor:,.0f}."
            for factor, unit in units.items()
            if EARLIEST <= line.ended / factor < LATEST
        )
        raise ValueError(
            f"'ended' must be in seconds since 1970, got {line.ended:.0f}.{next(hints, '')}"
        )
    if line.kind not in KINDS:
        raise ValueError(f"'kind' must be one of {', '.join(KINDS)}, got {line.kind!r}.")
    if line.value is ... and line.kind not in READS:
        raise ValueError(f"The {line.kind} operation is missing the 'value' key.")


def plain(value: Any) -> Any:
    """Return a copy of a value that uses only JSON types. Iterators are consumed.

    Bytes are decoded, because clients often write strings and read back bytes. Sets become sorted
    lists, and unsupported objects are replaced by their `repr`.
    """
    if type(value) in _SCALARS:
        return value
    if isinstance(value, bytes | bytearray | memoryview):
        return _text(bytes(value))
    if isinstance(value, Mapping):
        return {_key(plain(key)): plain(item) for key, item in value.items()}
    if isinstance(value, Set):
        return sorted(map(plain, value), key=canonical)
    if isinstance(value, Collection | Iterator) and not isinstance(value, str):
        return [*map(plain, value)]
    return None if value is ... else _scalar(value)  # `...` means that the value was never set


def _text(value: bytes) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return repr(value)


def _key(key: Any) -> str:
    return key if isinstance(key, str) else canonical(key)


def _scalar(value: Any) -> str | float:
    if isinstance(value, str):
        return str.__str__(value)  # for an enum, this gives the value rather than the name
    if isinstance(value, Decimal) and value.is_finite():
        if value == int(value):
            return int(value)
        # Distinct decimals must not be rounded to the same float.
        return float(value) if Decimal(str(float(value))) == value else f"{value:f}".rstrip("0")
    if isinstance(value, Real):
        return int(value) if isinstance(value, Integral) else float(value)
    return repr(value)


def canonical(value: Any) -> str:
    """Serialize a normalized value as canonical JSON.

    Values that are equal in Python, such as 1 and 1.0, produce the same text.
    """
    if type(value) is int:
        return str(value)
    if type(value) is str:
        return encode_basestring_ascii(value)
    return "null" if value is None else json.dumps(_with_integers(value), sort_keys=True)


def _with_integers(value: Any) -> Any:
    """Recursively convert booleans and whole-number floats to integers."""
    if isinstance(value, list | tuple):
        return [*map(_with_integers, value)]
    if isinstance(value, dict):
        return {key: _with_integers(item) for key, item in value.items()}
    is_whole = isinstance(value, bool) or (isinstance(value, float) and value.is_integer())
    return int(value) if is_whole else value


def address_in(value: Any) -> str:
    """Find the first default `repr`, such as `<Foo object at 0x...>`, inside a value.

    Return "" if there is none. A default `repr` is useless for comparison because it contains a
    memory address. Equal objects can have different addresses, and addresses can be reused.
    """
    if isinstance(value, str):
        return found[0] if " at 0x" in value and (found := _ADDRESS.search(value)) else ""
    return address_in(str(value)) if isinstance(value, list | dict) else ""
