"""The operations that a solution provides for the commands that are marked `for_solutions`.

Each method takes the options of its command that make sense for a solution, and returns the same
kind of result as faultline's own word count does.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Generic, NotRequired, TypedDict, TypeVar

from faultline.cluster.counts.verify import Verification
from faultline.cluster.counts.words import Counts
from faultline.cluster.faults.fault_results import HealResult
from faultline.cluster.jobs import option_values as allowed
from faultline.cluster.jobs.progress.job_state import job_state
from faultline.cluster.jobs.progress.run_recording import save_verdict
from faultline.cluster.jobs.progress.stream_results import in_ms
from faultline.cluster.jobs.progress.top_words import table
from faultline.cluster.jobs.run_stream import EndedStream, StreamResult
from faultline.cluster.jobs.start_job import JobResult
from faultline.cluster.jobs.stream_options import DURATION, RATE
from faultline.cluster.observe import run_commands
from faultline.cluster.observe.cluster_status import Status, gather
from faultline.cluster.observe.drift_explanation import explain
from faultline.cluster.replicas.connect import ConnectionDetails
from faultline.cluster.replicas.repair_report import Repair
from faultline.cluster.runs import stream_recovery
from faultline.cluster.runs.per_second import PERCENTILES
from faultline.course.solution import solution_jobs
from faultline.course.solution.drivers import Drivers
from faultline.course.solution.host.records import END, Plan
from faultline.course.solution.solution_runs import RecordedJob, record
from faultline.course.solution.verify_solution import verdict_lines, verify
from faultline.history.verdict import Verdict
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_duration
from faultline_common.reporting.output import with_program_name
from faultline_common.reporting.printer import AnyResult
from faultline_common.reporting.result import Listener, Result, Verbatim
from faultline_common.wording import plural
from provision import ownership
from provision.connect.rosters import InventoryMismatch
from provision.host import solution_files
from provision.inventory.schema import Host, Inventory
from provision.inventory.units import ListOption, QuantityOption, listed
from provision.named_inventory import named_host
from provision.step_reporter import Recap

#: The files per second and the duration of the sample job, and the default duration of a stream.
SAMPLE_RATE, SAMPLE_SECONDS, STREAM_SECONDS = 3, 300, 30.0
A = TypeVar("A", bound=Mapping[str, object])


class StartedJob(TypedDict):
    """The result of a job or stream that is left running."""

    job: str
    attached: bool


class Ending(TypedDict):
    """Why a job is stuck, or else its top words and the host that they were read from."""

    stuck: str
    words: list[tuple[str, int]]
    host: NotRequired[str]


class FollowedJob(RecordedJob, Ending):
    """The result of a job or stream that has finished or is stuck."""


def perform(
    command: str,
    inventory: Inventory,
    options: Mapping[str, Any],
    listener: Listener,
    usual: Callable[[], AnyResult],
) -> AnyResult:
    """Run a command on a solution. ``usual`` does what it would do on any other cluster."""
    with Drivers(inventory, listener) as drivers:
        operation = getattr(Solution(drivers, usual), command.replace("-", "_"))
        given = {name: value for name, value in options.items() if value not in ([], ())}
        taken = inspect.signature(operation).parameters
        if "_" not in taken and (others := sorted(given.keys() - taken.keys())):
            raise UsageError(
                f"--{others[0].strip('_').replace('_', '-')} only works with faultline's own word"
                f" count, but {inventory.path} runs your solution."
            )
        outcome: AnyResult = operation(**given)
        return outcome


class Solution(Generic[A]):
    """Runs one command on a solution. `A` is the command's result type."""

    def __init__(self, drivers: Drivers, usual: Callable[[], Result[A]]) -> None:
        self._drivers, self._usual = drivers, usual
        self._inventory, self._say = drivers.inventory, drivers.listener.say

    def provision(
        self: Solution[Recap], check: bool = False, limit: ListOption = None, **_: object
    ) -> Result[Recap]:
        solution_files.code(self._inventory)  # fails early if there is no solution
        result = self._usual()
        if not (result.failed or result.unknown or check or limit):
            self._drivers.require("check")
        return result

    def connect(self, host: str | None = None) -> Result[ConnectionDetails]:
        target = named_host(self._inventory, "--host", host, self._inventory.solution_replicas)
        self._drivers.require("journal")  # fails if the hosts are not running
        enter = f"fab exec --host {target.name}"
        lines = [
            f"Your solution's Redis on {target.name} has no password. To look inside, run:",
            Verbatim(with_program_name(f"    {enter} redis-cli -h {target.address}")),
        ]
        place = ConnectionDetails(
            host=target.name,
            address=target.address,
            port=6379,
            user="default",
            socket="",
            password_file="",
            tls=None,
            enter=with_program_name(enter),
        )
        return Result(place, lines)

    def start_job(
        self,
        input: ListOption = None,
        name: str | None = None,
        top: QuantityOption = None,
        no_wait: bool = False,
        replace: bool = False,  # noqa: ARG002 - a solution has only one job
    ) -> Result[JobResult]:
        words = allowed.WORDS.optional("--top", top, 10)
        if inputs := listed(input, None):
            plan = self._start("job", name, inputs)
        elif name is not None:
            plan = self._drivers.plan(name)
        else:
            plan, no_wait = self._start("sample", None, [], SAMPLE_RATE, SAMPLE_SECONDS), True
            self._say(
                f"{SAMPLE_RATE} files of generated tweets arrive every second, for"
                f" {SAMPLE_SECONDS} s. Run `fab end-stream` to stop them sooner."
            )
        if no_wait:
            return _as_job(self._leave_running(plan))
        return _as_job(self._follow(plan, words))

    def stream(
        self,
        input: ListOption = None,
        name: str | None = None,
        top: QuantityOption = None,
        no_wait: bool = False,
        rate: QuantityOption = None,
        duration: QuantityOption = None,
    ) -> Result[StreamResult]:
        if rate is None:
            raise UsageError("--rate is missing. Give the files per second, as in --rate 20.")
        words, inputs = allowed.WORDS.optional("--top", top, 10), listed(input, None)
        seconds = DURATION.optional("--duration", duration, 0.0 if inputs else STREAM_SECONDS)
        plan = self._start("stream", name, inputs, RATE.option("--rate", rate), seconds)
        if no_wait:
            return _as_stream(self._leave_running(plan))
        stuck = ""
        with suppress(KeyboardInterrupt):  # Ctrl-C only ends the stream
            stuck = solution_jobs.wait(self._drivers, plan)
        (self._drivers.folder / END).touch()
        return _as_stream(self._follow(plan, words, stuck))

    def end_stream(self, job: str | None = None) -> Result[EndedStream]:
        name = self._drivers.plan(job).name
        (self._drivers.folder / END).touch()
        return Result({"job": name}, [f"No more files will be added to {name}."])

    def _start(self, *arguments: Any) -> Plan:
        ownership.require_ours(self._inventory, self._drivers.read_rosters())
        earlier, plan = self._drivers.current_plan(), solution_jobs.start(self._drivers, *arguments)
        erased = f", in place of {earlier.name} and its counts" if earlier else ""
        self._say(f"Started {plan.name} on your solution{erased}.")
        return plan

    def _leave_running(self, plan: Plan) -> Result[StartedJob]:
        """Return once the job is under way, so that a broken solution is reported at once."""
        problems = solution_jobs.first_problems(self._drivers, plan)
        lines = problems or ["Run `fab status --watch` or `fab dashboard` to follow it."]
        return Result({"job": plan.name, "attached": False}, lines, " ".join(problems))

    def _follow(self, plan: Plan, words: int, stuck: str = "") -> Result[FollowedJob]:
        stuck, is_exact = (stuck, False) if stuck else solution_jobs.finish(self._drivers, plan)
        recorded = record(self._drivers, plan, is_complete=is_exact)
        ending = Ending(stuck=stuck, words=[])
        answer: FollowedJob = {**recorded, **ending}
        files, took = plural(answer["files"], "file"), format_duration(answer["seconds"])
        lines = [f"{plan.name}: {'complete' if is_exact else 'incomplete'}, {files} in {took}"]
        if plan.kind != "job":
            latency = (f"{name} {in_ms(answer['latency'][f'{name}_ms'])}" for name in PERCENTILES)
            lines += [
                f"latency {', '.join(latency)}",
                *map(stream_recovery.format_recovery, answer["recoveries"]),
            ]
            lines.append("Run `fab timeline` to plot the latency and the faults.")
        if not is_exact:
            status = gather(self._drivers)
            reasons = [stuck] if stuck else [explain(status), *status["problems"]]
            return Result(answer, [*lines, *reasons], " ".join(reasons))
        if not words:
            return Result(answer, lines)

        target = self._inventory.solution_replicas[0]
        answer["host"] = target.name
        answer["words"] = self._top_words(target, words)
        return Result(answer, [*lines, *_top_lines(target, answer["words"])])

    def top(self, limit: QuantityOption = None, host: str | None = None) -> Result[Counts]:
        name = self._drivers.plan().name
        rows = allowed.ROWS.optional("--limit", limit, 10)
        target = named_host(self._inventory, "--host", host, self._inventory.solution_replicas)
        status = gather(self._drivers)  # first, so that the counts are never older than the state
        words = self._top_words(target, rows)
        return Result(_counts(name, target, words, status), _top_lines(target, words))

    def _top_words(self, host: Host, limit: int) -> list[tuple[str, int]]:
        counts = self._drivers.require("counts", [host])[host.name]["counts"]
        return sorted(counts.items(), key=lambda pair: (-pair[1], pair[0]))[: limit or None]

    def heal(self: Solution[HealResult], **_: object) -> Result[HealResult]:
        result = self._usual()
        with suppress(InventoryMismatch):  # healing has already reported it
            if job := (status := gather(self._drivers))["job"]:
                self._say(explain(status))
                result.answer.update({"job": job["name"], "missing": job["missing"]})
        return result

    def read_repair(self, job: str | None = None, check: bool = False) -> Result[Repair]:
        if len(hosts := self._inventory.solution_replicas) < 2:
            raise UsageError("This solution has one Redis server, so there is nothing to repair.")
        plan, reply, verdict = self._drivers.plan(job), {"seconds": 0.0}, []
        with solution_jobs.held_back(self._drivers, plan):
            if check:
                solution_jobs.settle(self._drivers)
            before = after = gather(self._drivers)
            if not check:
                reply |= self._drivers.ask("repair", hosts[:1])[host := hosts[0].name]
                if "error" in reply:
                    verdict.append(f"Your repair on {host} failed. {reply['error']}")
                else:
                    verdict.append(f"Your repair on {host} took {1000 * reply['seconds']:,.0f} ms.")
                    solution_jobs.settle(self._drivers)
                after = gather(self._drivers)
        verdict += [explain(after), *after["problems"]]
        is_right = _is_right(after) and "error" not in reply
        answer = _repair(plan.name, before, after, reply["seconds"], converged=is_right)
        tables = _tables({"now": after} if check else {"before": before, "after": after})
        return Result(answer, [*tables, *verdict], "" if is_right else " ".join(verdict))

    def verify(self, job: str | None = None, limit: QuantityOption = None) -> Result[Verification]:
        plan, shown = self._drivers.plan(job), allowed.ROWS.optional("--limit", limit, 10)
        answer = verify(self._drivers, plan, shown)
        if answer["verdict"] != "unknown":
            record(self._drivers, plan, is_complete=answer["verdict"] == "valid")
            save_verdict(self._inventory, plan.name, answer, self._drivers.listener)
        return Verdict(answer["verdict"], answer["reason"]).result(answer, verdict_lines(answer))

    def timeline(
        self: Solution[run_commands.Timeline],
        job: str | None = None,
        run: object = None,
        open: bool = False,
        all: bool = False,
    ) -> Result[run_commands.Timeline]:
        plan = self._drivers.current_plan()
        if run or not plan or job not in (None, plan.name):
            return self._usual()
        state = job_state(plan.name, self._drivers.states())
        path = record(self._drivers, plan, is_complete=bool(state and state.complete))["run"]
        return run_commands.timeline(
            lambda: self._inventory, path, None, self._drivers.listener, show=open, everything=all
        )


def _as_job(result: Result[StartedJob | FollowedJob]) -> Result[JobResult]:
    # Unlike a cast, merging into an empty result makes mypy check every key.
    return Result({**JobResult(), **result.answer}, result.text, result.failed)


def _as_stream(result: Result[StartedJob | FollowedJob]) -> Result[StreamResult]:
    return Result({**StreamResult(), **result.answer}, result.text, result.failed)


def _top_lines(host: Host, words: list[tuple[str, int]]) -> list[object]:
    return [f"The most frequent words on {host.name}:", *table(words)]


def _counts(name: str, host: Host, words: list[tuple[str, int]], status: Status) -> Counts:
    """Combine one replica's words with the state of the job across all replicas."""
    counts = Counts(
        job=name,
        host=host.name,
        words=words,
        applied=status["replicas"][host.name]["applied"],
        total=None,
        complete=False,
        state="unknown",
        waits_for=[],
        unreachable={},
    )
    if job := status["job"]:
        counts |= {
            "total": job["total"],
            "complete": job["complete"],
            "state": job["state"],
            "waits_for": job["waits_for"],
            "unreachable": job["unreachable"],
            "ended": job["ended"],
            "headline": job["headline"],
            "needs_repair": job["needs_repair"],
            "saved": job["saved"],
        }
    return counts


def _repair(name: str, before: Status, after: Status, seconds: float, *, converged: bool) -> Repair:
    """Describe a solution's repair from the state of the replicas before and after it."""
    job = after["job"]
    replicas = after["replicas"]
    reached = [host for host, replica in replicas.items() if replica["reachable"]]
    missing = _missing_files(before)
    left = _missing_files(after)
    # A replica that cannot be read afterwards has not necessarily received anything.
    copied = 0
    for host, replica in replicas.items():
        missing_before = before["replicas"][host]["missing"]
        if missing_before is not None and replica["missing"] is not None:
            copied += max(0, missing_before - replica["missing"])

    return Repair(
        jobs=[name],
        seconds=seconds,
        converged=converged,
        agreed=after["converged"] or after["in_step"],
        compared=job["applied"] if job else 0,
        missing=missing,
        copied=copied,
        left=left,
        lost=job["lost"] if job else 0,
        rounds=1,
        reached=reached,
        unreachable=[host for host in replicas if host not in reached],
        refused={host: replicas[host]["error"] for host in reached if replicas[host]["error"]},
        bytes=0,
        newer=0,
        uncounted=0,
        disputed=[],
        disputed_bases=[],
        before={},
        after={},
        dots_before={},
        dots_after={},
        copies=[],
    )


def _missing_files(status: Status) -> int:
    return sum(replica["missing"] or 0 for replica in status["replicas"].values())


def _is_right(status: Status) -> bool:
    """Return True if every replica has every file once, and no counts are known to be wrong."""
    if not (job := status["job"]) or job["miscounted"] or job["state"] == "incomplete":
        return False
    has_all = all(one["twice"] == one["missing"] == 0 for one in status["replicas"].values())
    return has_all and (status["converged"] or status["in_step"])


def _tables(moments: Mapping[str, Status]) -> Iterator[str]:
    from faultline.cluster.observe.status_screen import replica_table  # noqa: PLC0415 - rich is slow

    for moment, status in moments.items():
        yield f"{moment}:"
        yield from (Verbatim(f"  {line.plain}") for line in replica_table(status))
