"""A student's solution, as the commands see it.

See faultline/cluster/commands/word_count_protocol.py for what each method must do.
"""

from __future__ import annotations

import shlex
from contextlib import suppress

from faultline.cluster.commands.option_groups import (
    EngineChoice,
    JobChoice,
    StreamOptions,
    refuse_empty_input,
)
from faultline.cluster.commands.option_types import (
    File,
    Globs,
    Hosts,
    Number,
    Text,
    flag_for,
    is_set,
    path_of,
)
from faultline.cluster.counts.verify import Verification
from faultline.cluster.counts.words import Counts
from faultline.cluster.faults.fault_report import FaultReport
from faultline.cluster.faults.fault_results import HealResult
from faultline.cluster.jobs.options.option_values import ROWS, WORDS
from faultline.cluster.jobs.options.stream_options import DURATION, NO_TIME_LIMIT, RATE
from faultline.cluster.jobs.run_stream import EndedStream, StreamResult
from faultline.cluster.jobs.start_job import JobResult
from faultline.cluster.observe import run_commands
from faultline.cluster.replicas.after_heal import report_job
from faultline.cluster.replicas.connect import ConnectionDetails
from faultline.cluster.replicas.repair_report import Repair
from faultline.course.lab_contract import PASSWORD_VARIABLE, REDIS_PORT
from faultline.course.solution import (
    solution_jobs,
    solution_repair,
    solution_runs,
    solution_words,
    verify_solution,
)
from faultline.course.solution.drivers import Drivers
from faultline.course.solution.host.requests import CheckCode, ReadJournal
from faultline.course.solution.job_planning import NewJob
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.output import with_program_name
from faultline_common.reporting.result import Listener, Result, Verbatim
from provision.clusters.named_inventory import named_host, named_hosts
from provision.connect.rosters import InventoryMismatch
from provision.host import plan
from provision.host.programs import solution_files
from provision.inventory.schema import Host, Inventory
from provision.inventory.units import listed
from provision.step_reporter import Recap
from wc.jobs.job_options import JobOptions

#: How many words or differences to show, unless --top or --limit says otherwise.
DEFAULT_ROWS = 10
#: The default duration of a stream of generated files.
STREAM_SECONDS = 30.0


class SolutionWordCount:
    """The `WordCount` that runs the solution in an inventory's directory.

    Each method validates its options and calls an operation, which returns the same kind of result
    as faultline's own word count does.
    """

    def __init__(self, inventory: Inventory, listener: Listener) -> None:
        self._inventory = inventory
        self._listener = listener

    def provision(self, options: plan.Options, *, limit: Hosts) -> Result[Recap]:
        from provision import provisioning  # noqa: PLC0415 - slow, and only this command needs it

        solution_files.code(self._inventory)  # fails early if there is no solution
        hosts = named_hosts(self._inventory, "--limit", limit)
        result = provisioning.run(self._inventory, hosts, options, self._listener)

        has_succeeded = not result.failed and not result.unknown
        if has_succeeded and not options.check and not limit:
            with self._drivers() as drivers:
                drivers.ask_all(CheckCode())
        return result

    def connect(self, *, host: Text) -> Result[ConnectionDetails]:
        target = self._replica(host)
        with self._drivers() as drivers:
            drivers.ask_all(ReadJournal())  # fails if the hosts are not running

        enter = f"fab exec --host {target.name}"
        command = f"redis-cli -h {target.address}"
        password_file = solution_files.password_file(drivers.inventory, target)
        if password_file:
            login = f"{PASSWORD_VARIABLE}=$(cat {shlex.quote(password_file)})"
            command = shlex.quote(f"{login} {command}")

        details = ConnectionDetails(
            host=target.name,
            address=target.address,
            port=REDIS_PORT,
            user="default",
            socket="",
            password_file=password_file,
            tls=None,
            enter=with_program_name(enter),
        )
        lines = [
            f"To look inside your solution's Redis on {target.name}, run:",
            Verbatim(with_program_name(f"    {enter} {command}")),
        ]
        return Result(details, lines)

    def start_job(
        self,
        job: JobChoice,
        engine: EngineChoice,
        options: JobOptions,
        *,
        top: Number,
        no_wait: bool,
    ) -> Result[JobResult]:
        # --replace is accepted, because every new job replaces the previous one.
        self._refuse(update=job.update, force=job.force, **engine._asdict(), **options)
        if not job.name:
            refuse_empty_input(job.input)

        word_limit = WORDS.optional("--top", top, DEFAULT_ROWS)
        inputs = listed(job.input, separator=None)

        with self._drivers() as drivers:
            return solution_jobs.start_job(
                drivers, inputs, job.name, top=word_limit, wait=not no_wait
            )

    def stream(
        self, options: StreamOptions, *, input: Globs, name: Text, top: Number, no_wait: bool
    ) -> Result[StreamResult]:
        other_options = options.copy()
        rate = other_options.pop("rate", None)
        duration = other_options.pop("duration", None)
        self._refuse(**other_options)
        refuse_empty_input(input)
        if rate is None:
            raise UsageError("--rate is missing. Give the files per second, as in --rate 20.")

        word_limit = WORDS.optional("--top", top, DEFAULT_ROWS)
        inputs = listed(input, separator=None)
        default_seconds = NO_TIME_LIMIT if inputs else STREAM_SECONDS
        seconds = DURATION.optional("--duration", duration, default_seconds)
        job = NewJob("stream", name, inputs, rate=RATE.option("--rate", rate), seconds=seconds)

        with self._drivers() as drivers:
            return solution_jobs.stream(drivers, job, top=word_limit, wait=not no_wait)

    def end_stream(self, *, job: Text) -> Result[EndedStream]:
        with self._drivers() as drivers:
            name = drivers.require_plan(job).name
            drivers.stop_adding_files()
        return Result(EndedStream(job=name), [f"No more files will be added to {name}."])

    def top(
        self, *, job: Text, limit: Number, repair: bool, host: Hosts, each: bool, output: File
    ) -> Result[Counts]:
        self._refuse(job=job, repair=repair, each=each, output=output)
        word_limit = ROWS.optional("--limit", limit, DEFAULT_ROWS)
        replica = self._replica(host)

        with self._drivers() as drivers:
            return solution_words.top(drivers, replica, word_limit)

    def verify(
        self, *, job: Text, limit: Number, without: Hosts, output: File
    ) -> Result[Verification]:
        self._refuse(without=without, output=output)
        max_differences = ROWS.optional("--limit", limit, DEFAULT_ROWS)

        with self._drivers() as drivers:
            return verify_solution.verify(drivers, drivers.require_plan(job), max_differences)

    def read_repair(self, *, job: Text, from_: Hosts, to: Hosts, check: bool) -> Result[Repair]:
        self._refuse(from_=from_, to=to)
        if len(self._inventory.solution_replicas) < 2:
            raise UsageError("This solution has one Redis server, so there is nothing to repair.")

        with self._drivers() as drivers:
            job_plan = drivers.require_plan(job)
            if check:
                return solution_repair.compare_replicas(drivers, job_plan)
            return solution_repair.repair(drivers, job_plan)

    def report_drift(self, report: FaultReport[HealResult]) -> None:
        # If the inventory differs from the hosts, healing has already reported that.
        with suppress(InventoryMismatch), self._drivers() as drivers:
            if job := drivers.read_job():
                report_job(job, report)

    def timeline(
        self, *, run: File, job: Text, show: bool, everything: bool
    ) -> Result[run_commands.Timeline]:
        run_path = path_of(run)
        with self._drivers() as drivers:
            current = drivers.current_plan()
            if current and not run_path and job in (None, current.name):
                run_path = solution_runs.record_so_far(drivers, current)
                job = None  # the run has been chosen

        return run_commands.timeline(
            lambda: self._inventory, run_path, job, self._listener, show=show, everything=everything
        )

    def _drivers(self) -> Drivers:
        return Drivers(self._inventory, self._listener)

    def _replica(self, host: Hosts) -> Host:
        """Return the replica that --host names, or the first one by default."""
        return named_host(self._inventory, "--host", host, self._inventory.solution_replicas)

    def _refuse(self, **options: object) -> None:
        """Raise UsageError if the user has given any of these options."""
        for name in sorted(options):
            if is_set(options[name]):
                raise UsageError(
                    f"{flag_for(name)} only works with faultline's own word count, but"
                    f" {self._inventory.path} runs your solution."
                )
