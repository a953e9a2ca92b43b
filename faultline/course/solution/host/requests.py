"""A driver's answers to the controller (see provision/agent/solution.py).

Each request runs in a new process, so a replica's counts cannot come from the driver's memory.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from typing import TYPE_CHECKING

from redis import RedisError

from faultline.course.solution.host.calls import ReplicatedCalls, calls_for
from faultline.course.solution.host.job_report import JobReport
from faultline.course.solution.host.program_settings import Program, Queue
from faultline.course.solution.host.records import Journal, Plan

if TYPE_CHECKING:
    from wc.protocol.host_state import RedisFacts

#: After this long without progress, report what the workers are doing.
STUCK_SECONDS = 10.0
POLL_SECONDS = 0.02


class Requests:
    """Each public method adds its answer to ``reply``, which is sent even if the solution hangs."""

    def __init__(self, program: Program) -> None:
        self._program = program
        self._plan = program.current_plan()
        self.calls = calls_for(program)
        self.reply: dict[str, object] = {"code": program.version}

    def check(self) -> None:
        """Fail if the solution's Python or Lua code cannot be loaded."""
        self.calls.solution.load()
        self._program.load_library()

    def readable(self, paths: list[str]) -> None:
        self.reply["unreadable"] = [path for path in paths if not os.access(path, os.R_OK)]

    def erase(self) -> None:
        """Remove every trace of the previous job, whose processes must all be dead."""
        program = self._program
        for path in (*program.notes.iterdir(), *program.driver_folder.glob("*.journal")):
            path.unlink(missing_ok=True)

        # After a partition, TCP could still deliver the commands of a dead worker.
        program.redis.execute_command("CLIENT KILL TYPE normal")
        program.redis.function_flush()
        program.load_library()
        program.redis.flushall()

    def repair(self) -> None:
        if not isinstance(self.calls, ReplicatedCalls):
            raise TypeError("Only a solution of lab 5 has a read repair.")

        started = time.monotonic()
        self.calls.repair()
        self.reply["seconds"] = time.monotonic() - started

    def counts(self) -> None:
        self.reply["counts"] = self.calls.counts()

    def journal(self) -> None:
        journal = self._read_journal()
        self.reply["added"] = len(journal.entries)
        self.reply["done"] = journal.done
        self.reply["times"] = journal.times
        self.reply["versions"] = sorted(journal.versions)

    def checkpoint(self) -> None:
        """Say whether Redis has saved a checkpoint since the workers began the job."""
        began = self._read_journal().times.get("began", time.time())
        dump = self._program.driver_folder.with_name("redis") / "dump.rdb"
        self.reply["saved"] = dump.exists() and dump.stat().st_mtime > began

    def progress(self, seconds: float) -> None:
        """Wait up to ``seconds`` for the job to finish, and describe it without any counts."""
        journal = self._read_journal()
        deadline = time.monotonic() + seconds
        while not journal.read().has("finished") and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        self.state(has_counts=False)

    def state(self, word: str | None = None, *, has_counts: bool = True) -> None:
        """Describe the replica and the job. If a ``word`` is given, include its count."""
        problems = self._program.read_notes("problem") | self._program.read_notes("hang")
        self.reply["problems"] = problems
        try:
            server = self._describe_server()
            queue = self._program.read_queue()
        except RedisError as error:
            self.reply["error"] = f"Redis is not responding: {error}"
            return

        self.reply["reachable"] = True
        self.reply["redis"] = server
        if not self._plan:
            return

        report = self._report_job(self._plan, queue, problems)
        if has_counts:
            report.add_counts(Counter(self.calls.counts()), word)

    def _read_journal(self) -> Journal:
        return self._program.journal(self._plan.name if self._plan else "")

    def _describe_server(self) -> RedisFacts:
        info = self._program.redis.info()
        return {
            "version": info["redis_version"],
            "uptime": info["uptime_in_seconds"],
            "memory": info["used_memory"],
            "clients": info["connected_clients"],
            "last_save": info["rdb_last_save_time"],
            "role": info["role"],
            "raft": None,
        }

    def _report_job(self, plan: Plan, queue: Queue, problems: dict[str, str]) -> JobReport:
        """Add the job's progress to the reply, along with the reasons if it is stuck."""
        journals = {origin: self._program.journal(plan.name, origin) for origin in plan.files}
        journal = journals[self._program.origin]
        added_files = plan.files[self._program.origin][: len(journal.entries)]
        has_work = queue.has_work or self.calls.is_counting(added_files)

        report = JobReport(plan, journals, self._program.origin, has_work=has_work)
        self.reply["job"] = report.job
        if report.progress.stalled <= STUCK_SECONDS:
            return report

        stuck = "The job is making no progress, and this code is running:"
        places = self._program.read_notes("place")
        reasons = {label: f"{stuck} {place}" for label, place in places.items()}
        driver = self._program.label
        if not has_work and journal.has("sent"):
            reasons = {driver: "The queue is empty, but is_pending() does not return False."}
        elif queue.pending and not journal.done and not problems:
            reasons[driver] = "Files have been read, but none was acknowledged with XACK."
        self.reply["problems"] = reasons | problems
        return report
