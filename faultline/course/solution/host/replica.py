"""What a request to a driver works on: the solution, its Redis server and its job."""

from __future__ import annotations

from collections import Counter

from redis import RedisError

from faultline.course.solution.host.calls import calls_for
from faultline.course.solution.host.job_report import JobReport
from faultline.course.solution.host.program_settings import Program, Queue
from faultline.course.solution.host.records import Journal, Plan
from wc.protocol.host_state import HostState, RedisFacts

#: After this long without progress, report what the workers are doing.
STUCK_SECONDS = 10.0


class Replica:
    """The context of one request. Creating it moves the process into the solution's directory."""

    def __init__(self, program: Program) -> None:
        self.program = program
        self._plan = program.current_plan()
        self.calls = calls_for(program)
        #: What `describe` has found out so far. It is sent even if the solution fails or hangs.
        self.state: HostState | None = None

    def describe(self, word: str | None = None, *, has_counts: bool = True) -> HostState:
        """Describe the replica and the job. If a ``word`` is given, include its count."""
        problems = self.program.read_notes("problem") | self.program.read_notes("hang")
        state = self.state = HostState(problems=problems)
        try:
            server = self._describe_server()
            queue = self.program.read_queue()
        except RedisError as error:
            state.error = f"Redis is not responding: {error}"
            return state

        state.reachable = True
        state.redis = server
        if not self._plan:
            return state

        report = self._report_job(self._plan, queue, state)
        if has_counts:
            report.add_counts(Counter(self.calls.counts()), word)
        return state

    def read_journal(self) -> Journal:
        return self.program.journal(self._plan.name if self._plan else "")

    def _describe_server(self) -> RedisFacts:
        info = self.program.redis.info()
        return {
            "version": info["redis_version"],
            "uptime": info["uptime_in_seconds"],
            "memory": info["used_memory"],
            "clients": info["connected_clients"],
            "last_save": info["rdb_last_save_time"],
            "role": info["role"],
            "raft": None,
        }

    def _report_job(self, plan: Plan, queue: Queue, state: HostState) -> JobReport:
        """Add the job's progress to the state, along with the reasons if it is stuck."""
        journals = {origin: self.program.journal(plan.name, origin) for origin in plan.files}
        journal = journals[self.program.origin]
        added_files = plan.files[self.program.origin][: len(journal.entries)]
        has_work = queue.has_work or self.calls.is_counting(added_files)

        report = JobReport(plan, journals, self.program.origin, has_work=has_work)
        state.job = report.job
        if report.progress.stalled <= STUCK_SECONDS:
            return report

        stuck = "The job is making no progress, and this code is running:"
        places = self.program.read_notes("place")
        reasons = {label: f"{stuck} {place}" for label, place in places.items()}
        driver = self.program.label
        if not has_work and journal.has("sent"):
            reasons = {driver: "The queue is empty, but is_pending() does not return False."}
        elif queue.pending and not journal.done and not state.problems:
            reasons[driver] = "Files have been read, but none was acknowledged with XACK."
        state.problems = reasons | state.problems
        return report
