"""The requests that a solution's drivers answer (see host/requests.py), and their replies."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import msgspec

from provision.agent.solution import DriverReply
from wc.protocol.host_state import HostState


@dataclass(frozen=True)
class DriverRequest[R]:
    """A request whose fields are the arguments of a driver's call, and whose reply is an `R`."""

    #: The name of the call.
    call: ClassVar[str]
    #: True if `decode` accepts the reply of a call that has failed. Otherwise, the command fails.
    tolerates_errors: ClassVar[bool] = False

    def decode(self, reply: DriverReply) -> R:
        raise NotImplementedError


class CheckCode(DriverRequest[None]):
    """Import the solution and load its Lua library, to find out whether that fails."""

    call = "check"

    def decode(self, reply: DriverReply) -> None:
        """The reply has no data."""


class EraseJob(DriverRequest[None]):
    """Remove every trace of the previous job, whose processes must all be dead."""

    call = "erase"

    def decode(self, reply: DriverReply) -> None:
        """The reply has no data."""


@dataclass(frozen=True)
class FindUnreadable(DriverRequest[list[str]]):
    """List the paths that the workers are not allowed to read."""

    call = "readable"
    paths: list[str]

    def decode(self, reply: DriverReply) -> list[str]:
        return list(reply["unreadable"])


class ReadCounts(DriverRequest[dict[str, int]]):
    """Read the count of every word from the driver's own replica."""

    call = "counts"

    def decode(self, reply: DriverReply) -> dict[str, int]:
        counts: dict[str, int] = reply["counts"]
        return counts


@dataclass(frozen=True)
class RepairOutcome:
    """How long a solution's repair took, or else why it failed."""

    seconds: float
    error: str | None


class RunRepair(DriverRequest[RepairOutcome]):
    """Call the solution's read repair."""

    call = "repair"
    tolerates_errors = True

    def decode(self, reply: DriverReply) -> RepairOutcome:
        return RepairOutcome(seconds=reply.get("seconds", 0.0), error=reply.get("error"))


@dataclass(frozen=True)
class JournalSummary:
    """What has happened to one driver's share of the current job. The times are Unix times."""

    #: How many files the driver has added. It adds them in the order of the plan.
    added: int
    #: When each file was acknowledged, by its position in that order.
    acknowledged_at: dict[int, float]
    #: When the job began and finished on this host, or None if it has not done so yet.
    began_at: float | None
    finished_at: float | None
    #: True if the driver is not going to add any more files.
    has_stopped_adding: bool
    #: The checksum of each version of the solution that has run during the job.
    versions: list[str]


class ReadJournal(DriverRequest[JournalSummary]):
    """Read the driver's record of the current job."""

    call = "journal"

    def decode(self, reply: DriverReply) -> JournalSummary:
        times = reply["times"]
        return JournalSummary(
            added=reply["added"],
            acknowledged_at={int(position): at for position, at in reply["done"].items()},
            began_at=times.get("began"),
            finished_at=times.get("finished"),
            has_stopped_adding="sent" in times,
            versions=reply.get("versions", []),
        )


class HasCheckpoint(DriverRequest[bool]):
    """Ask whether Redis is known to have saved a checkpoint since the job began."""

    call = "checkpoint"
    tolerates_errors = True

    def decode(self, reply: DriverReply) -> bool:
        return bool(reply.get("saved"))


class ReadReplica(DriverRequest[HostState]):
    """Describe the replica and the job, including which files the replica has counted."""

    call = "state"
    tolerates_errors = True

    def decode(self, reply: DriverReply) -> HostState:
        return msgspec.convert(reply, HostState)


@dataclass(frozen=True)
class ReadProgress(ReadReplica):
    """Wait up to ``seconds`` for the job to finish, and describe it without reading any counts."""

    call = "progress"
    seconds: float
