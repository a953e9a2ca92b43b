"""The base class of the word count's requests.

A request that has a ``command`` can also be run by hand (wc/cli/main.py):

    ReadRepair(job="pets", source=["h1"])    python -m wc repair --job=pets --source=h1

There, a field that is annotated with help text is an option. Any other field is a key of the JSON
object on standard input, unless it is annotated with a member of `Stdin`.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal, TypeVar

from faultline_common.protocol.messages import BaseRequest, MessageMeta

if TYPE_CHECKING:
    from wc.requests.local_host import LocalHost  # noqa: F401 - used in a string

R = TypeVar("R")

Job = Annotated[str, "Job name."]
JobOrLatest = Annotated[str, "Job name (default: the latest job)."]
JobOrAll = Annotated[str, "Job name (default: all jobs)."]

#: The request classes, by command. If several share a command, their required fields differ.
COMMANDS: dict[str, list[RequestClass]] = {}


class Stdin(Enum):
    """Marks a field that takes up all of a command's standard input."""

    TEXT = auto()  # as it is
    JSON = auto()  # as a JSON value


#: How much a request's writes to the host's disk matter. A "required" request waits for a short
#: stall of the disk, and an "optional" one does not wait at all. The steps that finish a map-reduce
#: job declare neither, because waiting for any stall is better than losing the job.
Writes = Literal["required", "optional"]


class _RequestMeta(MessageMeta):
    """Stores the keywords of a request's class statement, which a Struct does not accept."""

    def __new__(
        mcs,
        *definition: Any,
        command: str = "",
        timeout: float | None = 120,
        many_files: bool = False,
        writes: Writes | None = None,
    ) -> Any:
        request_class: Any = super().__new__(mcs, *definition)
        request_class.command = command
        request_class.seconds = timeout
        request_class.many_files = many_files
        request_class.writes = writes
        if command:
            COMMANDS.setdefault(command, []).append(request_class)
        return request_class


class WordCountRequest(BaseRequest["LocalHost", R], metaclass=_RequestMeta):
    """A request with a reply of type R. The first line of its docstring is the command's help.

    A subclass may name its ``command``, and set the ``timeout`` for the reply, in seconds.
    ``many_files`` turns off garbage collection, which would dominate the time to list them.
    ``writes`` tells the controller what to do with the request if the host's disk is stalled.
    """

    command: ClassVar[str]
    seconds: ClassVar[float | None]
    many_files: ClassVar[bool]
    writes: ClassVar[Writes | None]
    #: True if the request may run a user's code, after which its process cannot be reused.
    runs_app: ClassVar[bool] = False

    def timeout(self) -> float | None:
        return self.seconds


RequestClass = type[WordCountRequest[Any]]


def option_name(field: str) -> str:
    return f"--{field.replace('_', '-')}"
