"""Find the time in a log line, and format lines from several sources as one list."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime, tzinfo
from typing import NamedTuple

#: A time at the start of a line, in ISO 8601 format, Unix seconds or Redis's format.
TIME = re.compile(
    r"\[?(?:(?P<iso>\d{4}[-/]\d\d[-/]\d\d[T ]\d\d:\d\d:\d\d(?:[.,]\d+)?)"
    r" ?(?P<zone>Z|UTC|[+-]\d\d:?\d\d)?|(?P<unix>\d{10}(?:\.\d+)?))\]?(?:[:,]?\s|$)"
    r"|(?P<role>\d+:[A-Z] )(?P<redis>\d\d? \w{3} \d{4} [\d:.]{12}) ",
    re.ASCII,
)
DAY_SECONDS = 86_400


class Line(NamedTuple):
    """A line of a log. ``at`` is a Unix time, or None if it is not known."""

    at: float | None
    text: str


def split_time(text: str, zone: tzinfo | None = None) -> Line:
    """Separate a line from the time that it starts with, if any.

    A time without a time zone is in ``zone``, which defaults to this machine's.
    """
    if found := TIME.match(text):
        rest = (found["role"] or "") + text[found.end() :]
        if found["unix"]:
            return Line(float(found["unix"]), rest)
        with suppress(ValueError, OverflowError):  # it only looks like a time
            if found["redis"]:
                time = datetime.strptime(found["redis"], "%d %b %Y %H:%M:%S.%f")
            else:
                offset = (found["zone"] or "").replace("UTC", "Z")
                time = datetime.fromisoformat(found["iso"].replace("/", "-") + offset)
            return Line((time if time.tzinfo else time.replace(tzinfo=zone)).timestamp(), rest)
    return Line(None, text)


def continued(lines: Iterable[Line]) -> Iterator[Line]:
    """Give each line that has no time, such as part of a traceback, the previous line's time."""
    at = None
    for line in lines:
        at = line.at or at
        yield Line(at, line.text)


def display_text(line: Line) -> str:
    """Return a line's text with control characters escaped, and without the program's own time."""
    own = split_time(line.text)
    is_time = own.at and line.at and abs(own.at - line.at) < DAY_SECONDS  # not just a large number
    return escaped((own.text if is_time else line.text).expandtabs(4).rstrip())


def escaped(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else repr(one)[1:-1] for one in text)


def row(time: str, source: str, width: int, text: str) -> str:
    """Format a line of a merged list. ``width`` is the length of the longest source."""
    return f"{time}  {source:{width}}  {text}".rstrip()
