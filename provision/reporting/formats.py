"""Numbers as people read them: sizes, time spans, plurals, columns."""

from __future__ import annotations

import hashlib
import shlex
import sys
from collections.abc import Sequence
from typing import Any

#: Digits of a digest that are shown: enough to see whether two are equal.
SHOWN_DIGEST = 8
#: Words longer than this, in characters, are shortened on screen, never in --json.
SHOWN_WORD = 60
#: Maximum number of a job's inputs that a message names.
SHOWN_INPUTS = 10


def format_inputs(globs: str) -> str:
    """Format a job's globs, a line each, as options of a command: all of them, or none."""
    if len(lines := globs.split("\n")) > SHOWN_INPUTS:
        return f"--input ... (its {len(lines):,} inputs)"
    return " ".join(f"--input {shlex.quote(line)}" for line in lines)


def format_size(count: float) -> str:
    """Format a number of bytes, in powers of ten."""
    for unit in ("B", "kB", "MB", "GB"):
        if count < 1000 or unit == "GB":
            return f"{count:.0f} {unit}" if unit == "B" else f"{count:.1f} {unit}"
        count /= 1000
    raise AssertionError


def format_duration(seconds: float) -> str:
    """Format a time span, such as `12.3 s` or `2 h 05 min`."""
    if seconds < 60:
        return f"{seconds:.1f} s"
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours} h {minutes:02} min" if hours else f"{minutes} min {rest:02} s"


def format_age(seconds: float) -> str:
    """Format a time span in one unit, such as `3 min`."""
    for unit, length in (("d", 86400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"


def plural(count: int, singular: str, several: str = "") -> str:
    """Return a number with its noun: `1 split`, `2 splits`."""
    return f"{count:,} {singular if count == 1 else several or singular + 's'}"


def format_checkpoint(checkpoint: dict[str, Any]) -> str:
    """Format the time that a checkpoint took, and its size."""
    took, fork = checkpoint["milliseconds"], checkpoint["fork_milliseconds"]
    return f"{took:,.0f} ms + fork {fork:.1f} ms, {format_size(checkpoint['bytes'])}"


def short_digest(digest: str) -> str:
    """Return a few digits that differ if two digests differ."""
    return hashlib.sha256(digest.encode()).hexdigest()[:SHOWN_DIGEST] if digest else "-"


def printable(word: str) -> str:
    """Return a word for a terminal: a long one is shortened, control characters are escaped."""
    text = word if len(word) <= SHOWN_WORD else word[:SHOWN_WORD] + "..."
    text = text if text.isprintable() else repr(text)[1:-1]
    # Standard output would escape what the locale lacks, too, but after columns are aligned.
    encoding = getattr(sys.stdout, "encoding", None) or "utf-8"
    return text.encode(encoding, "backslashreplace").decode(encoding)


def columns(rows: Sequence[Sequence[str]], sides: str) -> list[str]:
    """Return a line for each row. ``sides`` aligns each column: < on the left, > on the right."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    forms = [f"{side}{width}" for side, width in zip(sides, widths, strict=True)]
    return ["  ".join(map(format, row, forms)).rstrip() for row in rows]
