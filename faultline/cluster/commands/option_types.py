"""The value types that commands accept, both from Python and on the command line."""

import os
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from datetime import timedelta
from inspect import Parameter
from typing import Annotated, Any

from faultline_common.reporting.exit_codes import UsageError
from wc.jobs.job_options import Option


@dataclass(frozen=True)
class Value:
    """The type of an option's value.

    ``name`` is the placeholder shown in help, and defaults to the option's name. If ``several`` is
    true, Python callers can pass a list. If an item in that list is itself a sequence, its elements
    are joined into a string with ``joint`` as the separator.
    """

    name: str = ""
    several: bool = False
    joint: str = ""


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
DryRun = Annotated[bool, "Show what would happen without doing it."]


def flag(parameter: Parameter) -> str:
    """Return a parameter's command-line flag. For example, ``for_`` becomes `--for`."""
    return f"--{parameter.name.strip('_').replace('_', '-')}"


def kind_of(parameter: Parameter) -> Value:
    """Return the value type declared in an option's annotation."""
    if isinstance(option := parameter.annotation.__metadata__[0], Option):
        is_number = type(option.default) in (int, float)
        return Value(option.placeholder or ("NUMBER" if is_number else ""))
    kinds = [note for note in parameter.annotation.__metadata__ if isinstance(note, Value)]
    return kinds[-1] if kinds else Value()


def path_of(file: File) -> str | None:
    return None if file is None else os.fspath(file)


def plain(parameter: Parameter, value: Any) -> Any:
    """Normalize an option's value to a string, a number or a list of strings.

    A timedelta is converted to seconds. Raises UsageError for input that would otherwise be
    silently ignored, such as an empty list or extra values for an option that takes only one.
    """
    kind, name = kind_of(parameter), parameter.name
    if parameter.default is False:
        if value not in (0, 1):
            raise UsageError(f"{name} must be True or False, got {value!r}.")
        return bool(value)
    if isinstance(value, Mapping):
        value = value.items()
    if not _is_several(value):
        return _one(name, kind, value)
    items = [_one(name, kind, item) for item in value]
    if not items and parameter.default != ():  # an empty list is normal for a repeatable option
        raise UsageError(f"{name} is an empty list. Specify at least one value.")
    if kind.several:
        return (sorted if isinstance(value, Set) else list)(map(str, items))
    if len(items) > 1:
        raise UsageError(f"{name} takes one value, got {len(items)}.")
    return items[0]


def _is_several(value: object) -> bool:
    return isinstance(value, Iterable) and not isinstance(value, str | bytes | os.PathLike)


def _one(name: str, kind: Value, value: Any) -> str | float:
    if isinstance(value, timedelta) and kind.name == "DURATION":
        return value.total_seconds()
    if _is_several(value) and kind.joint:
        return kind.joint.join(map(str, value))
    if _is_several(value) or isinstance(value, bool | timedelta | None):
        raise UsageError(f"{value!r} is not a valid value for {name}.")
    if type(value) in (int, float) and kind.name in ("NUMBER", "PERCENT", "DURATION", "SIZE"):
        return value  # type: ignore[no-any-return]
    text = os.fsdecode(value) if isinstance(value, bytes | os.PathLike) else str(value)
    return os.path.expanduser(text) if kind.name == "PATH" else text
