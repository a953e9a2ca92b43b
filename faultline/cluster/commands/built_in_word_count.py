"""faultline's own word count, as the commands see it (see word_count_protocol.py)."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from faultline.cluster.commands.command import Commands
from faultline.cluster.commands.option_groups import (
    EngineChoice,
    JobChoice,
    StreamOptions,
    refuse_empty_input,
)
from faultline.cluster.commands.option_types import File, Globs, Hosts, Number, Text, path_of
from faultline.cluster.commands.replica_options import replica_names, replicas_to_query
from faultline.cluster.commands.word_count_protocol import WordCount
from faultline.cluster.jobs.options import option_values
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.result import Listener, Result
from provision.clusters.named_inventory import named_host, named_hosts, open_inventory
from provision.inventory.schema import Inventory
from provision.inventory.units import listed, one_of
from wc.jobs.job_options import JobOptions

if TYPE_CHECKING:
    from faultline.cluster.counts.verify import Verification
    from faultline.cluster.counts.words import Counts
    from faultline.cluster.faults.fault_report import FaultReport
    from faultline.cluster.faults.fault_results import HealResult
    from faultline.cluster.jobs.run_stream import EndedStream, StreamResult
    from faultline.cluster.jobs.start_job import JobResult
    from faultline.cluster.observe.run_commands import Timeline
    from faultline.cluster.replicas.connect import ConnectionDetails
    from faultline.cluster.replicas.repair_report import Repair
    from provision.host import plan
    from provision.step_reporter import Recap

ENGINE = one_of("cluster", "processes", "dask", "spark")
#: The sample job is not started if any of these options are given.
NOT_FOR_SAMPLE = {"split_size", "local", "commit", "encoding", "column", "quoting"}


def word_count_of(context: Commands) -> WordCount:
    """Return the built-in word count, unless the command's inventory names a solution instead."""
    try:
        lab = open_inventory(context._path, reaches_hosts=False).solution.lab
    except CommandError:  # the operation reports this, if it needs the inventory
        lab = None

    if not lab:
        return BuiltInWordCount(context._path, context._listener)
    if context._open_solution is None:
        raise CommandError(
            "This command cannot run on a solution, because it was not given the course. Take it"
            " from faultline.all_commands.COMMANDS."
        )
    return context._open_solution(context._open(), context._listener)


class BuiltInWordCount(Commands):
    """The `WordCount` that runs the code in wc/.

    Each method validates its options and calls an operation. It opens the inventory itself, because
    some options, such as `--engine`, work without any hosts.
    """

    def provision(self, options: plan.Options, *, limit: Hosts) -> Result[Recap]:
        from provision import provisioning

        inventory = self._open()
        hosts = named_hosts(inventory, "--limit", limit)
        return provisioning.run(inventory, hosts, options, self._listener)

    def connect(self, *, host: Text) -> Result[ConnectionDetails]:
        from faultline.cluster.replicas.connect import connect

        inventory = self._open_counting()
        target = named_host(inventory, "--host", host, inventory.redis_hosts)
        return connect(inventory, target, self._listener)

    def start_job(
        self,
        job: JobChoice,
        engine: EngineChoice,
        options: JobOptions,
        *,
        top: Number,
        no_wait: bool,
    ) -> Result[JobResult]:
        if job.force and not (job.update or job.replace):
            raise UsageError("--force requires --update or --replace.")

        if ENGINE.optional("--engine", engine.engine, default="cluster") != "cluster":
            return self._count_on_engine(job, engine, options, top=top, no_wait=no_wait)

        from faultline.cluster.jobs import revise_job
        from faultline.cluster.jobs.options.job_request import job_request
        from faultline.cluster.jobs.start_job import revise, start_job

        _refuse_engine_options(engine)
        inventory = self._open()
        listener = self._listener
        wait = not no_wait
        word_limit = _word_limit(inventory, top)
        patterns = listed(job.input, separator=None)
        self._warn_of_unused(inventory, top=top, no_wait=no_wait, repair=options.get("repair"))

        if not job.name:
            refuse_empty_input(job.input)
        if _needs_default_input(job, patterns):
            if inventory.job.input:
                patterns = _input_from_inventory(inventory, listener)
            elif NOT_FOR_SAMPLE.isdisjoint(options):
                return self._start_sample(inventory, options, top=top, wait=wait)

        request = job_request(inventory, patterns, name=job.name, update=job.update, **options)
        if job.replace:
            _check_replacement(job.name, patterns, update=job.update)

        if job.update:
            change = partial(
                revise_job.update, request=request, warn=listener.warn, force=job.force
            )
            return revise(inventory, change, listener, top=word_limit, wait=wait)
        return start_job(
            inventory,
            request,
            listener,
            top=word_limit,
            wait=wait,
            from_scratch=job.replace,
            force=job.force,
        )

    def stream(
        self, options: StreamOptions, *, input: Globs, name: Text, top: Number, no_wait: bool
    ) -> Result[StreamResult]:
        from faultline.cluster.jobs import run_stream
        from faultline.cluster.jobs.options.job_request import stream_request

        inventory = self._open()
        word_limit = _word_limit(inventory, top)
        request = stream_request(inventory, listed(input, separator=None), name, options)
        repair = options.get("repair")

        if options.get("rate") == "max":
            # Measuring the rate always waits for the result, even with --no-wait.
            self._warn_of_unused(inventory, top=top, no_wait=False, repair=repair)
            self._warn_ignored(
                "with --rate max, which runs temporary streams and reports only their rate",
                name=name,
                top=top if word_limit else None,  # --top 0 asks for no words anyway
                no_wait=no_wait,
                window=options.get("window"),
            )
            return run_stream.highest_rate(inventory, request, self._listener)

        self._warn_of_unused(inventory, top=top, no_wait=no_wait, repair=repair)
        return run_stream.stream(
            inventory, request, self._listener, top=word_limit, wait=not no_wait
        )

    def end_stream(self, *, job: Text) -> Result[EndedStream]:
        from faultline.cluster.jobs.run_stream import end_stream

        return end_stream(self._open(), job or "")

    def top(
        self, *, job: Text, limit: Number, repair: bool, host: Hosts, each: bool, output: File
    ) -> Result[Counts]:
        from faultline.cluster.counts.export import export
        from faultline.cluster.counts.words import top

        inventory = self._open_counting()
        path = path_of(output)
        default_limit = inventory.job.top if path is None else 0  # a file gets all the words
        word_limit = option_values.ROWS.optional("--limit", limit, default_limit)
        replicas, side_by_side = replicas_to_query(inventory, host, each)

        if path is None:
            return top(inventory, job or "", word_limit, replicas, each=side_by_side, repair=repair)

        if side_by_side:
            raise UsageError(
                "--output writes the counts of one replica, so it cannot be used with --each or "
                "several hosts. Export each replica separately with --host."
            )
        return export(
            inventory, job or "", word_limit, replicas, self._listener, output=path, repair=repair
        )

    def verify(
        self, *, job: Text, limit: Number, without: Hosts, output: File
    ) -> Result[Verification]:
        max_differences = option_values.ROWS.optional("--limit", limit, default=10)
        if output is not None:
            if job or without:
                raise UsageError("--output cannot be used with --job or --without.")

            from faultline.cluster.counts.verify_output import verify_output

            return verify_output(str(output), max_differences, self._listener)

        from faultline.cluster.counts.verify import verify

        inventory = self._open_counting()
        lost_replicas = replica_names(inventory, "--without", without or None)
        if len(lost_replicas) == len(inventory.replicas):
            raise UsageError("--without must leave at least one replica to compare.")

        return verify(inventory, job or "", max_differences, lost_replicas, self._listener)

    def read_repair(self, *, job: Text, from_: Hosts, to: Hosts, check: bool) -> Result[Repair]:
        from faultline.cluster.replicas.read_repair_command import read_repair

        inventory = self._open_counting()
        sources = replica_names(inventory, "--from", from_ or None)
        targets = replica_names(inventory, "--to", to or None)
        return read_repair(inventory, job or "", sources, targets, self._listener, check=check)

    def report_drift(self, report: FaultReport[HealResult]) -> None:
        from faultline.cluster.replicas.after_heal import report_drift

        report_drift(self._open(), report)

    def timeline(self, *, run: File, job: Text, show: bool, everything: bool) -> Result[Timeline]:
        from faultline.cluster.observe.run_commands import timeline

        # Only --job needs the hosts, because its run may have to be recorded first.
        load_inventory = partial(self._open, reaches_hosts=bool(job))
        return timeline(
            load_inventory, path_of(run), job, self._listener, show=show, everything=everything
        )

    def _start_sample(
        self, inventory: Inventory, options: JobOptions, *, top: Number, wait: bool
    ) -> Result[JobResult]:
        """Start the sample job in the background, or attach to it if it is already running."""
        from faultline.cluster.jobs.options.job_request import job_request
        from faultline.cluster.jobs.start_job import start_sample

        word_limit = _word_limit(inventory, top)
        request = job_request(inventory, [], name="sample", **options)
        result = start_sample(inventory, request, self._listener, top=word_limit, wait=wait)

        expects_words = wait and word_limit > 0
        was_just_started = result.answer.get("sample", False)
        if expects_words and was_just_started:
            self._warn_ignored("because the sample job runs in the background", top=top)
        return result

    def _count_on_engine(
        self,
        job: JobChoice,
        engine: EngineChoice,
        options: JobOptions,
        *,
        top: Number,
        no_wait: bool,
    ) -> Result[JobResult]:
        """Run `start-job --engine`, which does not use the cluster's hosts."""
        from faultline.cluster.jobs.count_on_engine import count_on_engine

        inventory = self._open(reaches_hosts=False)
        word_limit = _word_limit(inventory, top)
        patterns = listed(job.input, separator=None)
        cluster_only = {
            "name": job.name,
            "update": job.update,
            "replace": job.replace,
            "no_wait": no_wait,
        }
        all_options = {**engine._asdict(), **cluster_only, **options}
        return count_on_engine(inventory, patterns, all_options, word_limit, self._listener)

    def _warn_of_unused(
        self, inventory: Inventory, *, top: Number, no_wait: bool, repair: Text
    ) -> None:
        """Warn if a job's or stream's --top or --repair can have no effect."""
        asks_for_words = top is not None and _word_limit(inventory, top) > 0
        if no_wait and asks_for_words:
            self._warn_ignored(
                "with --no-wait, which returns before the words are counted", top=top
            )

        if repair == "manual" and len(inventory.replicas) == 1:
            self._warn_ignored("because this cluster has no replicas to reconcile", repair=repair)


def _word_limit(inventory: Inventory, top: Number) -> int:
    """Return the number of words to show when a job ends, from --top or else the inventory."""
    return option_values.WORDS.optional("--top", top, default=inventory.job.top)


def _needs_default_input(job: JobChoice, patterns: list[str]) -> bool:
    """Return True if the user has specified neither files to count nor an existing job."""
    refers_to_job = job.name is not None or job.replace or job.update
    return not patterns and not refers_to_job


def _refuse_engine_options(engine: EngineChoice) -> None:
    """Raise UsageError if a job on the cluster was given an option that needs --engine."""
    if engine.output is not None:
        raise UsageError(
            "--output requires --engine processes, dask or spark. To export the counts of a "
            "job on the cluster, use `fab top --output`."
        )

    values = {"--address": engine.address, "--reduces": engine.reduces, "--folder": engine.folder}
    for flag, value in values.items():
        if value is not None:
            raise UsageError(f"{flag} requires --engine processes, dask or spark.")


def _input_from_inventory(inventory: Inventory, listener: Listener) -> list[str]:
    """Return the inventory's default input patterns, and tell the user where they came from."""
    from faultline.cluster.jobs.options import input_patterns

    patterns = input_patterns.of_inventory(inventory)
    description = input_patterns.format_globs("\n".join(patterns))
    listener.say(f"Counting {description} (from [job] input in {inventory.path}).")
    listener.say("To count other files, run `fab start-job --input '/path/*.txt'`.")
    return patterns


def _check_replacement(name: Text, patterns: list[str], *, update: bool) -> None:
    """Raise UsageError unless the other options allow --replace."""
    if update or not name or not patterns:
        raise UsageError("--replace requires --name and --input, and cannot be used with --update.")
