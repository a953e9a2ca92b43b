"""What a `World` reports to its observer. Each event is reported right after it has happened.

A field named ``where`` lists the submission's lines as "file:line", innermost first.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

from faultline.course.grader.sandbox.search.search_files import AddedFile
from faultline.course.grader.sandbox.search.simulation.simulated_processes import Process
from faultline.course.grader.sandbox.search.simulation.simulated_sockets import Request


class Loss(StrEnum):
    """Why a command got no reply."""

    REQUEST = "request"
    REPLY = "reply"
    CONNECTION = "reset"


@dataclass(frozen=True)
class CommandSent:
    """A process sent a command or a transaction. ``reply`` is None if it never ran."""

    process: Process
    request: Request
    reply: object
    loss: Loss | None


@dataclass(frozen=True)
class TurnEnded:
    """A process that ran without faults has gone to sleep, or is only polling."""

    process: Process


@dataclass(frozen=True)
class ProcessNoted:
    """The simulated operating system saw a process raise an exception or hang."""

    process: Process
    text: str
    where: list[str]


@dataclass(frozen=True)
class ProcessExited:
    process: Process


@dataclass(frozen=True)
class ProcessKilled:
    """A process is about to be killed."""

    process: Process
    where: list[str]


@dataclass(frozen=True)
class ProcessStuck:
    """The grader has given up on waiting for a process."""

    process: Process
    where: list[str]


@dataclass(frozen=True)
class WorkerReplaced:
    """``process`` takes the place of a worker that has died."""

    process: Process


@dataclass(frozen=True)
class FileAdded:
    """A driver is about to call `add_file()`."""

    process: Process
    file: AddedFile


@dataclass(frozen=True)
class RepairStarted:
    process: Process
    is_final: bool


@dataclass(frozen=True)
class ServerEvent:
    """Something happened to the server on ``host``."""

    host: str


class CheckpointSaved(ServerEvent):
    """The schedule had the server save, rather than the submission."""


class BackgroundSaveEnded(ServerEvent):
    """The checkpoint that BGSAVE began would survive a crash from here on."""


class ServerRolledBack(ServerEvent):
    """The server restarted from the checkpoint that the schedule had saved."""


@dataclass(frozen=True)
class ServerCrashed(ServerEvent):
    """The server has only its last checkpoint. ``was_saving`` is true if it lost a newer one."""

    downtime_seconds: float
    was_saving: bool


@dataclass(frozen=True)
class ProcessesStalled:
    """No process will run for ``seconds``."""

    seconds: float


@dataclass(frozen=True)
class FaultsEnded:
    """The schedule has no more actions, so all processes run until the job is done."""


Event = (
    CommandSent
    | TurnEnded
    | ProcessNoted
    | ProcessExited
    | ProcessKilled
    | ProcessStuck
    | WorkerReplaced
    | FileAdded
    | RepairStarted
    | ServerEvent
    | ProcessesStalled
    | FaultsEnded
)
Observer = Callable[[Event], None]
