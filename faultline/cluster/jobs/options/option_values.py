"""Parse the values of the options of job commands."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from faultline_common.reporting.exit_codes import UsageError
from provision.inventory.units import DAY, LONGEST, Quantity, count, duration, number, one_of, size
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
EVERY = duration(0.01, DAY)

#: Options as the user passed them, by name. None or False means that an option was left out.
RawOptions = Mapping[str, Any]
#: Parsed options, by name. Their types are declared in wc/jobs/job_options.py.
OptionValues = dict[str, Any]


def specified(options: RawOptions) -> OptionValues:
    """Return only the options that the user specified."""
    return {
        name: value for name, value in options.items() if value is not None and value is not False
    }


def parse_options(
    declared: OptionTable, options: RawOptions, **custom_parsers: Quantity[object]
) -> OptionValues:
    """Parse the options that the user specified. Raises UsageError if one is invalid.

    Most parsers are derived from the option's declaration. Pass ``custom_parsers`` for the options
    whose declaration cannot describe their values.
    """
    values: OptionValues = {}
    for name, value in specified(options).items():
        flag = "--" + name.replace("_", "-")
        if name == "encoding":
            values[name] = _codec(value)
        elif name in custom_parsers:
            values[name] = custom_parsers[name].option(flag, value)
        elif parser := _parser(declared[name]):
            values[name] = parser.option(flag, value)
        else:  # A flag or free text needs no parsing.
            values[name] = value
    return values


def _parser(option: Option) -> Quantity[object] | None:
    """Return the parser for an option's declared values, or None for flags and free text."""
    if option.choices:
        return one_of(*option.choices)
    if option.placeholder == "DURATION":
        return duration(option.minimum, option.maximum or LONGEST)
    if option.placeholder == "SIZE":
        return size(int(option.minimum))

    # Compare the exact type, because the default of a flag is a bool, which is also an int.
    value_type = type(option.default)
    if value_type is int:
        maximum = None if option.maximum is None else int(option.maximum)
        return count(int(option.minimum), maximum)
    if value_type is float:
        return number(option.minimum, option.maximum or sys.float_info.max)
    return None


def _codec(encoding: str) -> str:
    """Return the standard name of an encoding. Raises UsageError if it is not supported."""
    from wc.text.charset import codec_name  # noqa: PLC0415 - every command imports this module

    try:
        return codec_name(encoding)
    except ValueError as error:
        raise UsageError(str(error)) from None
