"""Parse the values of the options of job commands."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from faultline_common.reporting.exit_codes import UsageError
from provision.inventory.units import LONGEST, Quantity, count, duration, number, one_of, size
from wc.jobs.job_options import DEFAULT_PUBLISHED_WORDS, Option, OptionTable

SPLIT_SIZE = size().or_word("auto", "auto")
#: How many of the most frequent words to publish, or 0 for all.
PUBLISH = count(1).or_word("all", 0).or_word("auto", DEFAULT_PUBLISHED_WORDS)
#: Number of rows to show.
ROWS = count()
#: A limit so large that it includes every word.
ALL_WORDS = 1 << 62
#: Number of words that `start-job` shows at the end.
WORDS = count().or_word("all", ALL_WORDS)
#: Age of a job in seconds.
AGE = duration(0)
#: The refresh interval for `status --watch`, in seconds.
EVERY = duration(0.01, 86400)


def parse_options(
    declared: OptionTable, typed: Mapping[str, Any], **parsers: Quantity[Any]
) -> dict[str, Any]:
    """Parse the options that were given. Raises UsageError if one is invalid.

    ``parsers`` has the parsers for options whose declaration cannot describe their values.
    """
    values = {}
    for name, value in typed.items():
        if value is None or value is False:
            continue
        if name == "encoding":
            values[name] = _codec(value)
        elif parser := parsers.get(name) or _parser(declared[name]):
            values[name] = parser.option(f"--{name.replace('_', '-')}", value)
        else:
            values[name] = value
    return values


def _parser(option: Option) -> Quantity[Any] | None:
    """Return the parser for an option's declared values, or None for flags and free text."""
    if option.choices:
        return one_of(*option.choices)
    if option.placeholder == "DURATION":
        return duration(option.minimum, option.maximum or LONGEST)
    if option.placeholder == "SIZE":
        return size(int(option.minimum))
    if type(option.default) is int:
        return count(int(option.minimum), None if option.maximum is None else int(option.maximum))
    if type(option.default) is float:
        return number(option.minimum, option.maximum or sys.float_info.max)
    return None


def _codec(encoding: str) -> str:
    from wc.text.charset import codec_name  # noqa: PLC0415 - every command imports this module

    try:
        return codec_name(encoding)
    except ValueError as error:
        raise UsageError(str(error)) from None
