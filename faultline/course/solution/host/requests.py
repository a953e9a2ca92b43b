"""The requests that a solution's drivers answer, and their replies.

The controller imports this module too, so it must not import redis-py.
"""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING

from faultline_common.protocol.messages import Message
from wc.protocol.host_state import HostState
from wc.protocol.solution_requests import DriverRequest, ReadReplica

if TYPE_CHECKING:
    from faultline.course.solution.host.replica import Replica

POLL_SECONDS = 0.02


class ReadVersion(DriverRequest[str]):
    """Return the checksum of the solution that the driver runs."""

    def run(self, replica: Replica) -> str:
        return replica.program.version


class CheckCode(DriverRequest[None]):
    """Fail if the solution's Python or Lua code cannot be loaded."""

    def run(self, replica: Replica) -> None:
        replica.calls.solution.load()
        replica.program.load_library()


class EraseJob(DriverRequest[None]):
    """Remove every trace of the previous job, whose processes must all be dead."""

    def run(self, replica: Replica) -> None:
        program = replica.program
        for path in (*program.notes.iterdir(), *program.driver_folder.glob("*.journal")):
            path.unlink(missing_ok=True)

        # After a partition, TCP could still deliver the commands of a dead worker.
        program.redis.execute_command("CLIENT KILL TYPE normal")
        program.redis.function_flush()
        program.load_library()
        program.redis.flushall()


class FindUnreadable(DriverRequest[list[str]]):
    """List the paths that the workers are not allowed to read."""

    paths: list[str]

    def run(self, replica: Replica) -> list[str]:  # noqa: ARG002
        return [path for path in self.paths if not os.access(path, os.R_OK)]


class ReadCounts(DriverRequest[dict[str, int]]):
    """Read the count of every word from the driver's own replica."""

    def run(self, replica: Replica) -> dict[str, int]:
        return replica.calls.counts()


class RepairOutcome(Message):
    """How long a solution's repair took, or else why it failed."""

    seconds: float = 0.0
    error: str | None = None


class RunRepair(DriverRequest[RepairOutcome]):
    """Call the solution's read repair."""

    def run(self, replica: Replica) -> RepairOutcome:
        started = time.monotonic()
        replica.calls.repair()
        return RepairOutcome(seconds=time.monotonic() - started)

    def after_failure(self, error: Exception) -> RepairOutcome:
        return RepairOutcome(error=str(error))


class JournalSummary(Message):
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

    def run(self, replica: Replica) -> JournalSummary:
        journal = replica.read_journal()
        return JournalSummary(
            added=len(journal.entries),
            acknowledged_at=journal.done,
            began_at=journal.times.get("began"),
            finished_at=journal.times.get("finished"),
            has_stopped_adding=journal.has("sent"),
            versions=sorted(journal.versions),
        )


class HasCheckpoint(DriverRequest[bool]):
    """Ask whether Redis is known to have saved a checkpoint since the workers began the job."""

    def run(self, replica: Replica) -> bool:
        began = replica.read_journal().times.get("began", time.time())
        dump = replica.program.driver_folder.with_name("redis") / "dump.rdb"
        return dump.exists() and dump.stat().st_mtime > began

    def after_failure(self, error: Exception) -> bool:  # noqa: ARG002
        return False


class ReadProgress(ReadReplica):
    """Wait up to ``seconds`` for the job to finish, and describe it without reading any counts."""

    seconds: float

    def run(self, replica: Replica) -> HostState:
        journal = replica.read_journal()
        deadline = time.monotonic() + self.seconds
        while not journal.read().has("finished") and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        return replica.describe(has_counts=False)
