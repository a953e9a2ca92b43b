"""Quantities as people write them, in options and in the inventory: one meaning each. Pure.

A size is bytes, or MB (10^6 bytes), MiB (2^20) and the like. A duration is seconds, or has a unit:
50ms, 90s, 20m, 1h, 7d. Percentages and shares may end in %.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from os import PathLike
from typing import Generic, TypeVar

from provision.reporting.exit_codes import UsageError

#: An option as typed in; None if it was left out.
TextOption = str | None
#: A quantity as typed in, or as a program has it; None if it was left out.
QuantityOption = str | float | timedelta | None
#: Items in one text or in a list; None if they were left out.
ListOption = str | float | PathLike[str] | Iterable[object] | None

T_co = TypeVar("T_co", covariant=True)
W = TypeVar("W")

WHOLE = re.compile(r"([0-9]+)\s*([a-z]*)", re.IGNORECASE)
NUMBER = re.compile(r"((?:[0-9]+\.?|[0-9]*\.[0-9]+)(?:e[+-]?[0-9]+)?)\s*([a-z%]*)", re.IGNORECASE)
SIZES = {"": 1, "b": 1, "kb": 10**3, "mb": 10**6, "gb": 10**9}
SIZES |= {"kib": 2**10, "mib": 2**20, "gib": 2**30}
DURATIONS = {"ms": 0.001, "": 1.0, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
#: The largest size, bytes, and the longest duration, seconds.
LARGEST, LONGEST = 1 << 40, 365 * 86400.0


@dataclass(frozen=True)
class Quantity(Generic[T_co]):
    """`parse` returns the value of a text or raises ValueError; `allowed` says what it takes."""

    parse: Callable[[str], T_co]
    allowed: str

    def option(self, name: str, given: QuantityOption) -> T_co:
        """Return the value of an option. Raises UsageError."""
        try:
            return self.parse(str(given))
        except ValueError:
            raise UsageError(f"{name} must be {self.allowed}, got {str(given)!r}.") from None

    def optional(self, name: str, given: QuantityOption, default: W) -> T_co | W:
        """Return the value of an option, or ``default`` if it was left out. Raises UsageError."""
        return default if given is None else self.option(name, given)

    def or_word(self, word: str, value: W) -> Quantity[T_co | W]:
        """Return a quantity that also accepts a word, which stands for `value`."""
        return Quantity(
            lambda text: value if text == word else self.parse(text), f"{word!r} or {self.allowed}"
        )


def listed(given: ListOption, separator: str | None = ",") -> list[str]:
    """Return the items of `h1,h2` or of ["h1", "h2"]. Without a separator a text is one item."""
    is_one = isinstance(given, str) or not isinstance(given, Iterable)
    items = [] if given is None else [str(given)] if is_one else map(str, given)  # type: ignore[arg-type]
    if separator is None:
        return list(items)
    return [word.strip() for item in items for word in item.split(separator)]


def one_of(*words: str) -> Quantity[str]:
    """Accept one of these words."""
    return Quantity(lambda text: words[words.index(text)], f"one of {', '.join(words)}")


def count(minimum: int = 0, maximum: int | None = None) -> Quantity[int]:
    """Accept a whole number; both ends of the range are allowed."""
    limits = f"of at least {minimum}" if maximum is None else f"between {minimum} and {maximum}"
    return Quantity(
        lambda text: int(_number(text, WHOLE, {"": 1}, minimum, maximum)), f"an integer {limits}"
    )


def number(minimum: float, maximum: float) -> Quantity[float]:
    """Accept a number that may have a fraction."""
    return Quantity(
        lambda text: _number(text, NUMBER, {"": 1}, minimum, maximum),
        f"a number between {minimum:.15g} and {maximum:.15g}",
    )


def size(minimum: int = 1) -> Quantity[int]:
    """Accept a size, in bytes."""
    return Quantity(
        lambda text: int(_number(text, WHOLE, SIZES, minimum, LARGEST)),
        f"a size between {_describe_size(minimum)} and {_describe_size(LARGEST)} (a whole number"
        " of bytes, kB, MB, GB, KiB, MiB or GiB)",
    )


def duration(minimum: float, maximum: float = LONGEST) -> Quantity[float]:
    """Accept a duration, in seconds."""
    limits = f"between {describe_duration(minimum)} and {describe_duration(maximum)}"
    return Quantity(
        lambda text: _number(text, NUMBER, DURATIONS, minimum, maximum),
        f"a duration {limits} (in seconds, or with a unit: ms, s, m, h or d)",
    )


def percent(minimum: float, maximum: float) -> Quantity[float]:
    """Accept a percentage: 50 or 50%."""
    return Quantity(
        lambda text: _number(text, NUMBER, {"": 1, "%": 1}, minimum, maximum),
        f"a percentage between {minimum:g} and {maximum:g}",
    )


def share() -> Quantity[float]:
    """Accept a part of one: 0.25 or 25%."""
    return Quantity(
        lambda text: _number(text, NUMBER, {"": 1, "%": 0.01}, 0, 1),
        "a number between 0 and 1 or a percentage between 0% and 100%",
    )


def describe_duration(seconds: float) -> str:
    """Format a duration in the largest unit that needs no fraction: 0.05 is 50ms."""
    if seconds > 86400 and seconds % 86400 == 0:
        return f"{seconds // 86400:.0f}d"
    for unit, length in (("h", 3600), ("m", 60), ("s", 1)):
        if seconds and seconds % length == 0:
            return f"{seconds // length:.0f}{unit}"
    return f"{seconds * 1000:g}ms" if seconds < 1 else f"{seconds:g}s"


def _describe_size(size: int) -> str:
    unit = next(unit for unit in ("GiB", "MiB", "KiB", "B") if size % SIZES[unit.lower()] == 0)
    return f"{size // SIZES[unit.lower()]}{unit}"


def _number(
    text: str,
    shape: re.Pattern[str],
    units: Mapping[str, float],
    minimum: float,
    maximum: float | None,
) -> float:
    match = shape.fullmatch(text)
    if not match or match[2].lower() not in units:
        raise ValueError(text)
    number = int(match[1]) if shape is WHOLE else float(match[1])
    value = number * units[match[2].lower()]
    if value < minimum or (maximum is not None and value > maximum):
        raise ValueError(text)
    return value
