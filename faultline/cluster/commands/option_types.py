"""The value types that commands accept, both from Python and on the command line."""

import os
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from datetime import timedelta
from inspect import Parameter
from typing import Annotated, TypeGuard

from faultline_common.reporting.exit_codes import UsageError
from wc.jobs.job_options import Option


@dataclass(frozen=True)
class Value:
    """The type of an option's value.

    ``name`` is the placeholder shown in help, and defaults to the option's name. If ``several`` is
    true, Python callers can pass a list. If an item in that list is itself a sequence, its elements
    are joined into a string with ``separator``.
    """

    name: str = ""
    several: bool = False
    separator: str = ""


Text = str | None
Number = Annotated[float | str | None, Value("NUMBER")]
Percent = Annotated[float | str | None, Value("PERCENT")]
Duration = Annotated[float | str | timedelta | None, Value("DURATION")]
Path = str | os.PathLike[str]
File = Annotated[Path | None, Value("PATH")]
Globs = Annotated[Path | Iterable[Path], Value("GLOB", several=True)]
Several = str | Iterable[str] | None
Hosts = Annotated[Several, Value("HOSTS", several=True)]
Names = Annotated[Several, Value("NAMES", several=True)]
Nested = str | Iterable[str | Sequence[str]] | None

Limit = Annotated[Hosts, "Limit the command to these hosts, such as h1,h2."]
Job = Annotated[Text, "Job name (default: the latest job)."]
Seed = Annotated[Number, "Random seed, for reproducible results."]
ModelName = Annotated[
    Text,
    Value("FILE:CLASS"),
    "Check the calls against this class, such as bank.py:Bank or faultline.models:Queue.",
]
DryRun = Annotated[bool, "Show what would happen without doing it."]

#: The kinds of values that may be numbers. A number given for any other kind becomes a string.
NUMERIC_KINDS = ("NUMBER", "PERCENT", "DURATION", "SIZE")


def flag_for(name: str) -> str:
    """Return the command-line flag for an option's name. For example, ``for_`` becomes `--for`."""
    return "--" + name.strip("_").replace("_", "-")


def flag(parameter: Parameter) -> str:
    """Return a parameter's command-line flag."""
    return flag_for(parameter.name)


def is_switch(parameter: Parameter) -> bool:
    """Return True for an option that takes no value, such as --yes."""
    return parameter.default is False


def is_repeatable(parameter: Parameter) -> bool:
    """Return True for an option that may appear several times on a command line."""
    return bool(parameter.default == ())


def is_set(value: object) -> bool:
    """Return True if an option was given. Zero and the empty string count as values."""
    return value is not None and value is not False


def help_of(parameter: Parameter) -> str:
    """Return an option's help, which is the last item of its annotation."""
    return str(parameter.annotation.__metadata__[-1])


def kind_of(parameter: Parameter) -> Value:
    """Return the value type declared in an option's annotation."""
    metadata = parameter.annotation.__metadata__
    if isinstance(metadata[0], Option):
        return _kind_of_job_option(metadata[0])

    # The last one wins, so that `Annotated[File, Value("RUN")]` overrides the Value in `File`.
    kinds = [entry for entry in metadata if isinstance(entry, Value)]
    return kinds[-1] if kinds else Value()


def _kind_of_job_option(option: Option) -> Value:
    if option.placeholder:
        return Value(option.placeholder)
    if _is_number(option.default):
        return Value("NUMBER")
    return Value()


def path_of(file: File) -> str | None:
    return None if file is None else os.fspath(file)


def normalize(parameter: Parameter, value: object) -> bool | str | float | list[str]:
    """Normalize an option's value to a boolean, a string, a number or a list of strings.

    A timedelta is converted to seconds. Raises UsageError for input that would otherwise be
    silently ignored, such as an empty list or extra values for an option that takes only one.
    """
    if is_switch(parameter):
        if value not in (True, False):
            raise UsageError(f"{parameter.name} must be True or False, got {value!r}.")
        return bool(value)

    if isinstance(value, Mapping):
        return _normalize_collection(parameter, value.items())
    if _is_collection(value):
        return _normalize_collection(parameter, value)
    return _normalize_single(parameter, value)


def _normalize_collection(
    parameter: Parameter, collection: Iterable[object]
) -> str | float | list[str]:
    """Normalize a collection that was passed as an option's value.

    Return a list of strings if the option takes several values. For any other option, the
    collection must have exactly one item, which is returned.
    """
    values = [_normalize_single(parameter, value) for value in collection]
    if not values and not is_repeatable(parameter):
        raise UsageError(f"{parameter.name} is an empty list. Specify at least one value.")

    if kind_of(parameter).several:
        texts = [str(value) for value in values]
        if isinstance(collection, Set):
            texts.sort()  # a set's own order would differ from run to run
        return texts

    if len(values) > 1:
        raise UsageError(f"{parameter.name} takes one value, got {len(values)}.")
    return values[0]


def _normalize_single(parameter: Parameter, value: object) -> str | float:
    """Convert one value of an option to a string, or to a number if the option is numeric."""
    kind = kind_of(parameter)
    if isinstance(value, timedelta) and kind.name == "DURATION":
        return value.total_seconds()
    if _is_number(value) and kind.name in NUMERIC_KINDS:
        return value
    if _is_collection(value) and kind.separator:
        return kind.separator.join(str(part) for part in value)
    return _as_text(parameter, value)


def _as_text(parameter: Parameter, value: object) -> str:
    """Convert a value to a string. Raises UsageError if that would give nonsense, like "None"."""
    if _is_collection(value) or isinstance(value, bool | timedelta | None):
        raise UsageError(f"{value!r} is not a valid value for {parameter.name}.")

    text = os.fsdecode(value) if isinstance(value, bytes | os.PathLike) else str(value)
    if kind_of(parameter).name == "PATH":
        return os.path.expanduser(text)
    return text


def _is_collection(value: object) -> TypeGuard[Iterable[object]]:
    return isinstance(value, Iterable) and not isinstance(value, str | bytes | os.PathLike)


def _is_number(value: object) -> TypeGuard[float]:
    return type(value) in (int, float)  # isinstance() would also accept a bool
