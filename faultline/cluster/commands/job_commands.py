"""Commands that start, update and stop jobs. A job's own options are in wc/jobs/job_options.py."""

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Annotated, NamedTuple, Unpack

from faultline.cluster.commands.command import Commands, Options
from faultline.cluster.commands.decorators import command, for_solutions, own_process
from faultline.cluster.commands.option_types import (
    DryRun,
    Duration,
    File,
    Globs,
    Job,
    Number,
    Seed,
    Several,
    Text,
    Value,
    flag_for,
)
from faultline.cluster.jobs import option_values
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener, Result
from provision.inventory.schema import Inventory
from provision.inventory.units import listed, one_of
from wc.jobs.job_options import MAP_REDUCE_OPTIONS, CountingOptions, JobOptions, MapReduceOptions

if TYPE_CHECKING:
    from faultline.cluster.jobs.list_and_delete import DeletedJobs, Jobs
    from faultline.cluster.jobs.revise_job import RetryResult
    from faultline.cluster.jobs.run_map_reduce import MapReduceResult
    from faultline.cluster.jobs.run_stream import EndedStream, StreamResult
    from faultline.cluster.jobs.start_job import JobResult

ENGINE = one_of("cluster", "processes", "dask", "spark")
#: The sample job is not started if any of these options are given.
NOT_FOR_SAMPLE = {"split_size", "local", "commit", "encoding", "column", "quoting"}

Top = Annotated[
    Number, "Number of words to show at the end, or 'all'. Use 0 to show none (default: 10)."
]


class StreamOptions(CountingOptions, total=False):
    watch: Annotated[
        File,
        "Watch this directory instead of using --input, and send each new file once it is"
        " complete.",
    ]
    rate: Annotated[Number, "Files per second. Use 'max' to measure the highest sustainable rate."]
    ramp: Annotated[
        Text,
        "Use a linear ramp instead of a fixed --rate. For example, 20:200:60 goes from 20 to"
        " 200 files per second over 60 s.",
    ]
    duration: Annotated[
        Duration,
        "How long to stream, such as 90s (default: until all files are sent, or 10m with --loop).",
    ]
    loop: Annotated[bool, "Send the files repeatedly."]
    poisson: Annotated[bool, "Use Poisson arrivals, with --rate as the mean."]
    seed: Seed
    batch: Annotated[
        Number,
        "Number of files to send at a time, keeping the same average rate (default: 1). With"
        " --tokenizer tweets-csv, this is the number of tweets to send at a time.",
    ]
    policy: Annotated[
        Text,
        "What to do at the --in-flight limit: 'block' (default) delays new files, 'shed'"
        " drops them, and 'scale' delays them and adds workers.",
    ]
    in_flight: Annotated[
        Number, "Maximum number of files sent but not yet counted (default: 5000)."
    ]
    window: Annotated[
        Duration,
        "Also track the most frequent words in time windows of this length, such as 10s or 1m.",
    ]


class JobCommands(Commands):
    """Jobs"""

    @for_solutions
    @command
    def start_job(
        self,
        *,
        input: Annotated[
            Globs,
            "Files to count, as a quoted glob. ** matches subdirectories, and {a,b} matches a or"
            " b. Can be repeated.",
        ] = (),
        name: Annotated[
            Text, "Job name (default: generated). If the job already exists, attach to it."
        ] = None,
        top: Top = None,
        update: Annotated[
            bool,
            "Update the job given by --name. New and changed files are counted, and deleted files"
            " are retracted.",
        ] = False,
        replace: Annotated[
            bool, "Count from scratch, and delete the finished job given by --name."
        ] = False,
        force: Annotated[
            bool, "With --update or --replace, go ahead even if some input appears to be missing."
        ] = False,
        no_wait: Annotated[bool, "Return as soon as the job has started."] = False,
        engine: Annotated[
            Text,
            "Where to count: cluster (default), processes, dask or spark. All but cluster write"
            " the counts to --output, and do not need `fab provision`.",
        ] = None,
        output: Annotated[
            File,
            "With --engine, a new directory for the counts, or a URL such as s3://bucket/counts.",
        ] = None,
        address: Annotated[
            Text, "Address of the Dask scheduler or Spark master (default: start one locally)."
        ] = None,
        reduces: Annotated[
            Number,
            "With --engine, the number of reduce tasks. Each adds up its share of the words, and"
            " writes one file (default: based on the input size).",
        ] = None,
        folder: Annotated[
            File, "With --engine, the directory for intermediate files (default: next to --output)."
        ] = None,
        **options: Unpack[JobOptions],
    ) -> "Result[JobResult]":
        """Count the words in files and show the most frequent ones.

        Without --input or --name, the files come from the [job] input setting in the inventory. If
        that is not set either, the command starts a 150-second sample job, or attaches to the one
        already running. On a student's solution, the sample is a stream of generated tweets, and
        every new job erases the previous one.

        Press Ctrl-C to detach and leave the job running, or to stop it if you used --engine. Exits
        with code 1 if any splits failed, or if you attach to an existing job whose files have
        changed.

        Example: fab start-job --input '/data/books/**/*.txt' --name books --top 20
        """
        if force and not (update or replace):
            raise UsageError("--force requires --update or --replace.")

        engine_only = {"output": output, "address": address, "reduces": reduces, "folder": folder}
        engine_name = ENGINE.optional("--engine", engine, default="cluster")
        if engine_name != "cluster":
            cluster_only = {"name": name, "update": update, "replace": replace, "no_wait": no_wait}
            all_options = {"engine": engine, **engine_only, **cluster_only, **options}
            return _count_on_engine(self, input, top, all_options)

        _refuse_engine_options(engine_only)
        job = _JobChoice(input=input, name=name, update=update, replace=replace, force=force)
        return _count_on_cluster(self, job, options, top=top, wait=not no_wait)

    @for_solutions
    @command
    def stream(
        self,
        *,
        input: Annotated[Globs, "Files to send, as a quoted glob. Can be repeated."] = (),
        name: Annotated[Text, "Stream name (default: generated)."] = None,
        top: Top = None,
        no_wait: Annotated[bool, "Return as soon as the stream has started."] = False,
        **options: Unpack[StreamOptions],
    ) -> "Result[StreamResult]":
        """Send files at a given rate and measure their latency.

        Latency is measured from the time each file was scheduled to be sent, so it includes every
        delay. Press Ctrl-C to stop the stream.

        Example: fab stream --input '/data/*.txt' --rate 50 --loop --duration 60
        """
        from faultline.cluster.jobs import run_stream
        from faultline.cluster.jobs.job_request import stream_request

        inventory = self._open()
        word_limit = _word_limit(inventory, top)
        request = stream_request(inventory, listed(input, separator=None), name, options)
        repair = options.get("repair")

        if options.get("rate") == "max":
            # Measuring the rate always waits for the result, even with --no-wait.
            _warn_of_unused(self, inventory, top=top, no_wait=False, repair=repair)
            self._warn_ignored(
                "with --rate max, which runs temporary streams and reports only their rate",
                name=name,
                top=top if word_limit else None,  # --top 0 asks for no words anyway
                no_wait=no_wait,
                window=options.get("window"),
            )
            return run_stream.highest_rate(inventory, request, self._listener)

        _warn_of_unused(self, inventory, top=top, no_wait=no_wait, repair=repair)
        return run_stream.stream(
            inventory, request, self._listener, top=word_limit, wait=not no_wait
        )

    @for_solutions
    @command
    def end_stream(self, *, job: Job = None) -> "Result[EndedStream]":
        """Stop a stream and finish counting the files already sent.

        Example: fab end-stream --job clicks
        """
        from faultline.cluster.jobs.run_stream import end_stream

        return end_stream(self._open(), job or "")

    @own_process
    @command
    def map_reduce(
        self,
        *,
        app: Annotated[
            File, "A Python file that defines map and reduce, or a built-in app such as wordcount."
        ] = None,
        input: Annotated[
            Globs, "Input files, as a quoted glob or an output directory. Can be repeated."
        ] = (),
        output: Annotated[
            File, "A new output directory, or a URL such as s3://bucket/words."
        ] = None,
        arg: Annotated[
            Mapping[str, object] | Several,
            Value(several=True, separator="="),
            "Pass KEY=VALUE to the app. Can be repeated.",
        ] = (),
        engine: Annotated[
            Text, "Engine to use: sequential (default), cluster, processes, dask, spark or ray."
        ] = None,
        **options: Unpack[MapReduceOptions],
    ) -> "Result[MapReduceResult]":
        """Run your own map and reduce functions over files.

        Example: fab map-reduce --app grep --arg pattern=ox --input 'in/*' --output out
        """
        from faultline.cluster.jobs import run_map_reduce

        patterns = listed(input, separator=None)
        app_arguments = listed(arg, separator=None)
        required = {"--app": app, "--input": patterns, "--output": output}
        for flag, value in required.items():
            if not value:
                raise UsageError(f"{flag} is missing. Run `fab --help map-reduce` for usage.")

        app_file = run_map_reduce.app_file(str(app))
        _check_engine_supports(engine, options)

        if engine != "cluster":
            job_options = {
                "app": app_file,
                "input": patterns,
                "output": output,
                "arg": app_arguments,
            }
            all_options = {**job_options, **options, "engine": engine}
            return run_map_reduce.on_this_machine(all_options, self._listener)

        from faultline.cluster.jobs.mapreduce.cluster_engine import on_cluster
        from faultline.cluster.jobs.mapreduce.cluster_request import cluster_request

        inventory = self._open()
        request = cluster_request(
            inventory, app_file, patterns, str(output), app_arguments, options
        )
        return on_cluster(inventory, request, self._listener)

    @command
    def retract(
        self,
        *,
        input: Annotated[
            Globs,
            "Files to retract, as a quoted glob. The files do not have to exist any more. Can be"
            " repeated.",
        ] = (),
        job: Job = None,
        no_wait: Annotated[bool, "Return as soon as the retraction has started."] = False,
    ) -> "Result[JobResult]":
        """Subtract the counts of some files from a job's result.

        Example: fab retract --input '/data/books/draft-*.txt' --job books
        """
        from faultline.cluster.jobs import input_patterns, revise_job
        from faultline.cluster.jobs.start_job import revise

        inventory = self._open_counting()
        patterns = listed(input, separator=None)
        if not patterns:
            raise UsageError(
                "--input is missing. Specify the files to retract, as in --input '/path/*.txt'."
            )

        pattern = input_patterns.joined(patterns)
        change = partial(revise_job.retract, name=job or "", pattern=pattern)
        return revise(inventory, change, self._listener, wait=not no_wait)

    @command
    def retry_dead(self, *, job: Job = None) -> "Result[RetryResult]":
        """Retry a job's failed splits after you have fixed the cause.

        Example: fab retry-dead --job books
        """
        from faultline.cluster.jobs.revise_job import retry_dead

        return retry_dead(self._open(), job or "")

    @command
    def jobs(self) -> "Result[Jobs]":
        """List all jobs with their state, size, age and memory usage.

        Exits with code 1 if a host is unreachable.

        Example: fab jobs --json
        """
        from faultline.cluster.jobs.list_and_delete import jobs

        return jobs(self._open())

    @command
    def delete_job(
        self,
        *,
        job: Annotated[Text, "Job name."] = None,
        older_than: Annotated[
            Duration,
            "Delete finished jobs older than this, such as 7d or 12h. Age is measured from the"
            " start of the job.",
        ] = None,
        all_but: Annotated[
            Number, "Keep this many of the newest jobs and delete all other finished jobs."
        ] = None,
        dry_run: DryRun = False,
    ) -> "Result[DeletedJobs]":
        """Delete finished jobs from all replicas and hosts.

        An unreachable host deletes its copy of the jobs when it comes back online.

        Example: fab delete-job --older-than 7d
        """
        from faultline.cluster.jobs.list_and_delete import delete_job, delete_old

        inventory = self._open()
        selectors = [value for value in (job, older_than, all_but) if value is not None]
        has_empty_name = job == ""
        if len(selectors) != 1 or has_empty_name:
            raise UsageError(
                "Specify the jobs to delete with exactly one of --job, --older-than or --all-but."
            )

        if job:
            return delete_job(inventory, job, dry_run=dry_run)

        minimum_age = option_values.AGE.optional("--older-than", older_than, default=None)
        jobs_to_keep = option_values.ROWS.optional("--all-but", all_but, default=None)
        return delete_old(inventory, minimum_age, jobs_to_keep, dry_run=dry_run)

    @command
    def cancel_job(self, *, job: Annotated[Text, "Job name."] = None) -> "Result[DeletedJobs]":
        """Stop a running job and delete its counts.

        Everything the job has counted so far is deleted from every replica.

        Example: fab cancel-job --job books
        """
        from faultline.cluster.jobs.list_and_delete import delete_job

        inventory = self._open()
        if not job:
            raise UsageError("--job is missing. Specify the job to cancel with --job NAME.")
        return delete_job(inventory, job, running=True)


def _word_limit(inventory: Inventory, top: Number) -> int:
    """Return the number of words to show when a job ends, from --top or else the inventory."""
    return option_values.WORDS.optional("--top", top, default=inventory.job.top)


def _warn_of_unused(
    context: Commands, inventory: Inventory, *, top: Number, no_wait: bool, repair: Text
) -> None:
    """Warn if a job's or stream's --top or --repair can have no effect."""
    asks_for_words = top is not None and _word_limit(inventory, top) > 0
    if no_wait and asks_for_words:
        context._warn_ignored("with --no-wait, which returns before the words are counted", top=top)

    if repair == "manual" and len(inventory.replicas) == 1:
        context._warn_ignored("because this cluster has no replicas to reconcile", repair=repair)


class _JobChoice(NamedTuple):
    """The options of `start-job` that say which job to start, attach to, update or replace."""

    input: Globs
    name: Text
    update: bool
    replace: bool
    force: bool


def _count_on_cluster(
    context: Commands, job: _JobChoice, options: JobOptions, *, top: Number, wait: bool
) -> "Result[JobResult]":
    """Run `start-job` on the cluster's hosts."""
    from faultline.cluster.jobs import revise_job
    from faultline.cluster.jobs.job_request import job_request
    from faultline.cluster.jobs.start_job import revise, start_job

    inventory = context._open()
    listener = context._listener
    word_limit = _word_limit(inventory, top)
    patterns = listed(job.input, separator=None)
    _warn_of_unused(context, inventory, top=top, no_wait=not wait, repair=options.get("repair"))

    if _needs_default_input(job, patterns):
        if inventory.job.input:
            patterns = _input_from_inventory(inventory, listener)
        elif NOT_FOR_SAMPLE.isdisjoint(options):
            return _start_sample(context, inventory, options, top=top, wait=wait)

    request = job_request(inventory, patterns, name=job.name, update=job.update, **options)
    if job.replace:
        _check_replacement(job.name, patterns, update=job.update)

    if job.update:
        change = partial(revise_job.update, request=request, warn=listener.warn, force=job.force)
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


def _needs_default_input(job: _JobChoice, patterns: list[str]) -> bool:
    """Return True if the user has specified neither files to count nor an existing job.

    Raises UsageError for an empty list of files without a job name. A Python caller's glob may have
    matched nothing, which must not start the sample job.
    """
    if job.input == [] and not job.name:
        raise UsageError("`input` is an empty list. Specify the files to count.")

    refers_to_job = job.name is not None or job.replace or job.update
    return not patterns and not refers_to_job


def _count_on_engine(
    context: Commands, input: Globs, top: Number, options: Options
) -> "Result[JobResult]":
    """Run `start-job --engine`, which does not use the cluster's hosts."""
    from faultline.cluster.jobs.count_on_engine import count_on_engine

    inventory = context._open(reaches_hosts=False)
    word_limit = _word_limit(inventory, top)
    patterns = listed(input, separator=None)
    return count_on_engine(inventory, patterns, options, word_limit, context._listener)


def _refuse_engine_options(engine_options: Options) -> None:
    """Raise UsageError if a job on the cluster was given an option that needs --engine."""
    if engine_options["output"] is not None:
        raise UsageError(
            "--output requires --engine processes, dask or spark. To export the counts of a "
            "job on the cluster, use `fab top --output`."
        )

    for name, value in engine_options.items():
        if value is not None:
            raise UsageError(f"--{name} requires --engine processes, dask or spark.")


def _input_from_inventory(inventory: Inventory, listener: Listener) -> list[str]:
    """Return the inventory's default input patterns, and tell the user where they came from."""
    from faultline.cluster.jobs import input_patterns

    patterns = input_patterns.of_inventory(inventory)
    description = input_patterns.format_globs("\n".join(patterns))
    listener.say(f"Counting {description} (from [job] input in {inventory.path}).")
    listener.say("To count other files, run `fab start-job --input '/path/*.txt'`.")
    return patterns


def _start_sample(
    context: Commands, inventory: Inventory, options: JobOptions, *, top: Number, wait: bool
) -> "Result[JobResult]":
    """Start the sample job in the background, or attach to it if it is already running."""
    from faultline.cluster.jobs.job_request import job_request
    from faultline.cluster.jobs.start_job import start_sample

    word_limit = _word_limit(inventory, top)
    request = job_request(inventory, [], name="sample", **options)
    result = start_sample(inventory, request, context._listener, top=word_limit, wait=wait)

    expects_words = wait and word_limit > 0
    was_just_started = result.answer.get("sample", False)
    if expects_words and was_just_started:
        context._warn_ignored("because the sample job runs in the background", top=top)
    return result


def _check_replacement(name: Text, patterns: list[str], *, update: bool) -> None:
    """Raise UsageError unless the other options allow --replace."""
    if update or not name or not patterns:
        raise UsageError("--replace requires --name and --input, and cannot be used with --update.")


def _check_engine_supports(engine: Text, options: Mapping[str, object]) -> None:
    """Raise UsageError if a map-reduce option only works with a different engine."""
    for name in sorted(options):
        supported_engines = MAP_REDUCE_OPTIONS[name].engines
        if supported_engines == "cluster" and engine != "cluster":
            raise UsageError(f"{flag_for(name)} requires --engine cluster.")
        if supported_engines == "local" and engine == "cluster" and options[name]:
            raise UsageError(f"{flag_for(name)} cannot be used with --engine cluster.")
