"""The kinds of values that commands take, in Python and as text on the command line."""

import os
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from datetime import timedelta
from inspect import Parameter
from typing import Annotated, Any

from provision.reporting.exit_codes import UsageError


@dataclass(frozen=True)
class Value:
    """The kind of an option's value. Help shows ``name``, by default the option's own.

    An option that takes ``several`` items takes a list in Python. ``joint`` joins the parts of one
    item, which may be a pair or a list there.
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

Limit = Annotated[Hosts, "only these hosts: h1,h2"]
Job = Annotated[Text, "job name (default: the latest job)"]
Seed = Annotated[Number, "random seed: the same seed repeats the same choices"]
DryRun = Annotated[bool, "print what would be done, do nothing"]


def flag(parameter: Parameter) -> str:
    """Return the option of a parameter: --for of for_."""
    return f"--{parameter.name.strip('_').replace('_', '-')}"


def kind_of(parameter: Parameter) -> Value:
    """Return the kind of value that an option's annotation declares."""
    kinds = [note for note in parameter.annotation.__metadata__ if isinstance(note, Value)]
    return kinds[-1] if kinds else Value()


def path_of(file: File) -> str | None:
    return None if file is None else os.fspath(file)


def plain(parameter: Parameter, value: Any) -> Any:
    """Return a value as a text, a number, or a list of texts; durations in seconds.

    Raises UsageError for a value that the option cannot take whole, or that would mean its default.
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
    if not items and parameter.default != ():  # a repeatable option is a list anyway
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
