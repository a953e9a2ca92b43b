"""The base class of the word count's requests, and their encoding.

A request travels as a `python -m wc` command line:

    ReadRepair(job="pets", source=["h1"])    python -m wc repair --job=pets --source=h1

A field annotated with help text becomes an option, and a field annotated with a `Stdin` member is
sent on standard input. Fields that have their default value are left out. The reply is printed as
JSON. If `run` returns an iterator, each item is printed on a separate line. An item of type `bytes`
is written unchanged, after a line that holds a NUL and its size. Only a local fork server's client
can read such items.
"""

from __future__ import annotations

import json
import os
from enum import Enum, auto
from shlex import quote
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    ClassVar,
    Generic,
    Literal,
    NamedTuple,
    Self,
    TypeVar,
    dataclass_transform,
    get_args,
)

if TYPE_CHECKING:
    from wc.requests.local_host import LocalHost

R = TypeVar("R")

Job = Annotated[str, "Job name."]
JobOrLatest = Annotated[str, "Job name (default: the latest job)."]
JobOrAll = Annotated[str, "Job name (default: all jobs)."]

#: Linux limits each argument to 128 KiB, and a whole remote command may be passed as one argument.
ARGUMENT_BYTES = 130_000
#: The request classes, by command. If several share a command, their required fields differ.
COMMANDS: dict[str, list[RequestClass]] = {}


class Stdin(Enum):
    """How a field is sent on standard input."""

    TEXT = auto()  # as it is
    JSON = auto()  # as a JSON value
    KEY = auto()  # as one key of a JSON object


#: How much a request's writes to the host's disk matter. A "required" request waits for a short
#: stall of the disk, and an "optional" one does not wait at all. The steps that finish a map-reduce
#: job declare neither, because waiting for any stall is better than losing the job.
Writes = Literal["required", "optional"]


class Field(NamedTuple):
    """A request's field, which is declared as `Annotated[TYPE, SOURCE]`."""

    type: Any
    #: The help text of the field's option, or how the field is sent on standard input.
    source: str | Stdin


@dataclass_transform(kw_only_default=True)
class WordCountRequest(Generic[R]):
    """A request with a reply of type R. The first line of its docstring is the command's help.

    A subclass names its ``command``, and may set the ``timeout`` for the reply, in seconds.
    ``many_files`` turns off garbage collection, which would dominate the time to list them.
    ``writes`` tells the controller what to do with the request if the host's disk is stalled.
    """

    command: ClassVar[str]
    timeout: ClassVar[float | None]
    many_files: ClassVar[bool]
    writes: ClassVar[Writes | None]
    fields: ClassVar[dict[str, Field]] = {}

    def __init_subclass__(
        cls,
        command: str = "",
        timeout: float | None = 120,
        many_files: bool = False,
        writes: Writes | None = None,
    ) -> None:
        """Collect a request's fields from its annotations, and register it under its command."""
        super().__init_subclass__()
        cls.command = command
        cls.timeout = timeout
        cls.many_files = many_files
        cls.writes = writes

        cls.fields = dict(cls.fields)  # a copy of the inherited fields
        for name, annotation in cls.__annotations__.items():
            value_type, source = get_args(annotation)  # from `Annotated[TYPE, SOURCE]`
            cls.fields[name] = Field(value_type, source)

        if command:
            COMMANDS.setdefault(command, []).append(cls)

    def __init__(self, **arguments: Any) -> None:
        vars(self).update(arguments)

    def run(self, host: LocalHost) -> R:
        """Answer the request on a host."""
        raise NotImplementedError

    def replace(self, **changes: Any) -> Self:
        """Return a copy with different values for some fields."""
        arguments = vars(self) | changes
        return type(self)(**arguments)

    @classmethod
    def required_fields(cls) -> set[str]:
        """Return the names of the fields that have no default."""
        return {name for name in cls.fields if not hasattr(cls, name)}

    def command_line(self) -> tuple[list[str], str | None]:
        """Return the arguments for `python -m wc`, and the text for its standard input."""
        arguments = [self.command]
        stdin = None
        stdin_object = {}
        for name, value in vars(self).items():
            if self._is_default(name, value):
                continue
            match self.fields[name].source:
                case Stdin.TEXT:
                    stdin = value
                case Stdin.JSON:
                    stdin = json.dumps(value)
                case Stdin.KEY:
                    stdin_object[name] = value
                case _:  # the field is an option
                    arguments += _option_arguments(option_name(name), value)

        if stdin_object:
            stdin = json.dumps(stdin_object, default=lambda record: record.to_builtins())
        return arguments, stdin

    def _is_default(self, name: str, value: object) -> bool:
        return name not in self.required_fields() and value == getattr(type(self), name)


RequestClass = type[WordCountRequest[Any]]


def fits_argument(text: str) -> bool:
    """Return True if the text still fits on a command line when it is shell-quoted twice."""
    return len(os.fsencode(quote(quote(text)))) <= ARGUMENT_BYTES


def option_name(field: str) -> str:
    return f"--{field.replace('_', '-')}"


def _option_arguments(option: str, value: object) -> list[str]:
    """Return the command-line arguments that give an option this value."""
    match value:
        case True:
            return [option]
        case tuple():
            return [option, *value]
        case list():
            return [f"{option}={element}" for element in value]
    return [f"{option}={value}"]
