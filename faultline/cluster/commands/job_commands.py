"""Commands that start, update and stop jobs. A job's own options are in wc/jobs/job_options.py."""

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Annotated, Unpack

from faultline.cluster.commands.built_in_word_count import word_count_of
from faultline.cluster.commands.command import Commands
from faultline.cluster.commands.decorators import asks_every_host, command, own_process
from faultline.cluster.commands.option_groups import EngineChoice, JobChoice, StreamOptions
from faultline.cluster.commands.option_types import (
    DryRun,
    Duration,
    File,
    Globs,
    Job,
    Number,
    Several,
    Text,
    Value,
    flag_for,
)
from faultline.cluster.jobs.options import option_values
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision.inventory.units import listed
from wc.jobs.job_options import MAP_REDUCE_OPTIONS, JobOptions, MapReduceOptions

if TYPE_CHECKING:
    from faultline.cluster.jobs.list_and_delete import DeletedJobs, Jobs
    from faultline.cluster.jobs.revise_job import RetryResult
    from faultline.cluster.jobs.run_map_reduce import MapReduceResult
    from faultline.cluster.jobs.run_stream import EndedStream, StreamResult
    from faultline.cluster.jobs.start_job import JobResult

Top = Annotated[
    Number, "Number of words to show at the end, or 'all'. Use 0 to show none (default: 10)."
]


class JobCommands(Commands):
    """Jobs"""

    @asks_every_host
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
            bool,
            "Count from scratch. The finished job given by --name is deleted once the new job is"
            " complete.",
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
            "With --engine, the number of reduce tasks, up to 9,999. Each adds up its share of the"
            " words, and writes one file (default: based on the input size).",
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
        job = JobChoice(input=input, name=name, update=update, replace=replace, force=force)
        engine_choice = EngineChoice(
            engine=engine, output=output, address=address, reduces=reduces, folder=folder
        )
        return word_count_of(self).start_job(job, engine_choice, options, top=top, no_wait=no_wait)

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
        return word_count_of(self).stream(options, input=input, name=name, top=top, no_wait=no_wait)

    @command
    def end_stream(self, *, job: Job = None) -> "Result[EndedStream]":
        """Stop a stream and finish counting the files already sent.

        Example: fab end-stream --job clicks
        """
        return word_count_of(self).end_stream(job=job)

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
        from faultline.cluster.jobs import revise_job
        from faultline.cluster.jobs.options import input_patterns
        from faultline.cluster.jobs.start_job import revise

        inventory = self._open_counting()
        patterns = listed(input, separator=None)
        if not patterns:
            raise UsageError(
                "--input is missing. Specify the files to retract, as in --input '/path/*.txt'."
            )

        pattern = input_patterns.joined(patterns)
        change = partial(
            revise_job.retract, name=job or "", pattern=pattern, warn=self._listener.warn
        )
        return revise(inventory, change, self._listener, wait=not no_wait)

    @command
    def retry_dead(self, *, job: Job = None) -> "Result[RetryResult]":
        """Retry a job's failed splits after you have fixed the cause.

        Example: fab retry-dead --job books
        """
        from faultline.cluster.jobs.revise_job import retry_dead

        return retry_dead(self._open(), job or "")

    @asks_every_host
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
            "Delete finished jobs older than this, such as 7d or 12h. Age is measured from when"
            " the job or its latest update or retraction finished.",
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
        return delete_old(
            inventory, minimum_age, jobs_to_keep, self._listener.warn, dry_run=dry_run
        )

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


def _check_engine_supports(engine: Text, options: Mapping[str, object]) -> None:
    """Raise UsageError if a map-reduce option only works with a different engine."""
    for name in sorted(options):
        supported_engines = MAP_REDUCE_OPTIONS[name].engines
        if supported_engines == "cluster" and engine != "cluster":
            raise UsageError(f"{flag_for(name)} requires --engine cluster.")
        if supported_engines == "local" and engine == "cluster" and options[name]:
            raise UsageError(f"{flag_for(name)} cannot be used with --engine cluster.")
