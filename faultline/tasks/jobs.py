"""Commands that start, change and end jobs."""

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Annotated, TypedDict, Unpack

from faultline.jobs import option_values as allowed
from faultline.tasks.command import Commands, command, own_process
from faultline.tasks.options import (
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
)
from provision.inventory.units import listed
from provision.reporting.exit_codes import UsageError
from provision.reporting.result import Result

if TYPE_CHECKING:
    from faultline.jobs.list_and_delete import Deleted, Jobs
    from faultline.jobs.revise_job import Retried
    from faultline.jobs.run_map_reduce import Output
    from faultline.jobs.run_stream import EndedStream, StreamResult
    from faultline.jobs.start_job import JobResult

Tokenizer = Annotated[Text, "tokenizer: whitespace (default), letters, tweets-csv"]
EncodingErrors = Annotated[
    Text,
    Value("MODE"),
    "invalid UTF-8: strict (default) fails the split, replace substitutes U+FFFD",
]
Repair = Annotated[
    Text,
    Value("MODE"),
    "auto (default): replicas repair themselves; manual: only read-repair and merge-counters do",
]
Top = Annotated[Number, "number of words to show at the end; 0 for none, or all (default: 10)"]


class JobOptions(TypedDict, total=False):
    name: Annotated[Text, "job name (default: generated); an existing name attaches to that job"]
    tokenizer: Tokenizer
    encoding_errors: EncodingErrors
    split_size: Annotated[
        Number, Value("SIZE"), "split size: auto (default), or bytes: 65536, 8MB (10^6), 8MiB"
    ]
    local: Annotated[bool, "hosts hold different files: each counts its own that match"]
    no_speculation: Annotated[bool, "do not run speculative copies of slow splits (to compare)"]
    write_quorum: Annotated[
        Number,
        "number of replicas that must acknowledge a commit (default: from the inventory)",
    ]
    workers: Annotated[Number, "number of workers, taken from hosts in turn (default: all)"]
    publish: Annotated[
        Number,
        "size of the published sorted set: N most frequent words, all, or auto (default): 100000",
    ]
    commit: Annotated[
        Text,
        Value("METHOD"),
        "commit method: delta (default); fcall, pipeline, per-word to compare, only with"
        " replication = single",
    ]
    update: Annotated[bool, "update job --name: count new and changed files, retract deleted ones"]
    repair: Repair


class StreamOptions(TypedDict, total=False):
    watch: Annotated[
        File, "folder to watch instead of --input; each new file is sent once complete"
    ]
    rate: Annotated[Number, "files per second, or max: measure the highest sustainable rate"]
    ramp: Annotated[
        Text,
        "linear ramp instead of --rate: 20:200:60 rises from 20 to 200 files/s in 60 s",
    ]
    duration: Annotated[
        Duration,
        "stream duration: 90s, 10m (default: until every file is sent; with --loop 10m)",
    ]
    loop: Annotated[bool, "after the last file begin again with the first"]
    poisson: Annotated[bool, "Poisson arrivals with --rate as mean"]
    seed: Seed
    batch: Annotated[
        Number,
        "files sent together, at the same mean rate (default: 1); with tweets-csv: tweets per"
        " input",
    ]
    policy: Annotated[
        Text,
        "policy at the --in-flight limit: block (default) delays files, shed drops them, scale"
        " delays them and adds workers",
    ]
    in_flight: Annotated[Number, "maximum number of files sent but not yet counted (default: 5000)"]
    window: Annotated[
        Duration, "window length (10s, 1m): also keep each window's most frequent words"
    ]


class TaskOptions(TypedDict, total=False):
    reader: Annotated[Text, "record type: lines, numbered-lines, file, chunk (default: the app's)"]
    maps: Annotated[
        Number,
        "approximate number of map tasks (default: one per 16 MiB; with cluster: by its workers)",
    ]
    reduces: Annotated[Number, "number of reduce tasks, one output file each (default: 1)"]
    name: Annotated[Text, "with cluster: job name (default: generated)"]
    no_speculation: Annotated[
        bool, "with cluster: no speculative copies of slow tasks (to compare)"
    ]
    task_timeout: Annotated[Duration, "with cluster: time limit of a task: 90s, 10m (default: 10m)"]
    folder: Annotated[File, "folder for intermediate files (default: beside the output)"]
    skip_bad_records: Annotated[Number, "number of failing records each map task may skip"]


class JobCommands(Commands):
    """Jobs"""

    @command
    def start_job(
        self,
        *,
        input: Annotated[
            Globs,
            "files to count: a quoted glob, repeatable; ** matches subfolders, {a,b} a or b",
        ] = (),
        top: Top = None,
        replace: Annotated[bool, "delete the ended job --name and count all files anew"] = False,
        no_wait: Annotated[bool, "return when the job has started"] = False,
        **options: Unpack[JobOptions],
    ) -> "Result[JobResult]":
        """Count the words of files, and show the most frequent ones.

        Without --input and --name it counts [job] input of the inventory. Without
        that it starts a sample job of 150 s, or follows the one that runs.

        Ctrl-C stops watching; the job continues. Exit code 1: some splits were given up, or the
        job existed before and its files have changed.

        Example: fab start-job --input '/data/books/**/*.txt' --name books --top 20
        """
        from faultline.jobs import revise_job, start_job
        from faultline.jobs.planning import input_patterns, revisions
        from faultline.jobs.planning.options import job_request

        inventory, listener, wait = self._open(), self._listener, not no_wait
        words = allowed.WORDS.optional("--top", top, inventory.job.top)
        inputs, name, update = listed(input, None), options.get("name"), options.get("update")
        if input == [] and not name:
            raise UsageError("input is an empty list. Specify the files to count.")
        if not inputs and name is None and not (replace or update):
            if inventory.job.input:
                inputs = input_patterns.of_inventory(inventory)
                named = input_patterns.format_globs("\n".join(inputs))
                listener.say(f"Counting {named} (from [job] input in {inventory.path}).")
                listener.say("To count other files, run `fab start-job --input '/path/*.txt'`.")
            elif not options.keys() & {"split_size", "local", "commit"}:
                request = job_request(inventory, [], **options | {"name": "sample"})
                return start_job.start_sample(inventory, request, listener, top=words, wait=wait)
        request = job_request(inventory, inputs, **options)
        if replace and (update or not name or not inputs):
            raise UsageError(
                "--replace requires --name and --input, and cannot be used with --update."
            )
        if update:
            change = partial(revisions.update, request=request)
            return revise_job.revise(inventory, change, listener, top=words, wait=wait)
        return start_job.start_job(inventory, request, listener, top=words, wait=wait, anew=replace)

    @command
    def stream(
        self,
        *,
        input: Annotated[Globs, "files to send: a quoted glob; repeatable"] = (),
        name: Annotated[Text, "stream name (default: generated)"] = None,
        tokenizer: Tokenizer = None,
        encoding_errors: EncodingErrors = None,
        top: Top = None,
        no_wait: Annotated[bool, "return when the stream has started"] = False,
        repair: Repair = None,
        **options: Unpack[StreamOptions],
    ) -> "Result[StreamResult]":
        """Send files at a given rate, and measure how long each takes.

        The schedule never waits, so every delay shows as latency. Ctrl-C ends the stream.

        Example: fab stream --input '/data/books/**/*.txt' --rate 50 --loop --duration 60
        """
        from faultline.jobs import run_stream
        from faultline.jobs.planning import input_patterns
        from faultline.jobs.planning.options import job_request
        from faultline.jobs.stream.options import as_stream, stream_options

        inventory, inputs = self._open(), listed(input, None)
        words = allowed.WORDS.optional("--top", top, inventory.job.top)
        settings = stream_options(**options)
        if bool(inputs) == bool(settings.watch):
            raise UsageError(
                "Specify the files to send with either --input '/path/*.txt' or --watch /path."
            )
        job = job_request(
            inventory, inputs or input_patterns.of_folder(settings.watch),
            name=name, tokenizer=tokenizer,
            encoding_errors=encoding_errors, repair=repair,
        )  # fmt: skip
        request = as_stream(inventory, job, settings)
        if options.get("rate") == "max":
            return run_stream.highest_rate(inventory, request, self._listener)
        return run_stream.stream(inventory, request, self._listener, top=words, wait=not no_wait)

    @command
    def end_stream(self, *, job: Job = None) -> "Result[EndedStream]":
        """End a stream: send no more files; count those sent.

        Example: fab end-stream --job clicks
        """
        from faultline.jobs.run_stream import end_stream

        return end_stream(self._open(), job or "")

    @own_process
    @command
    def map_reduce(
        self,
        *,
        app: Annotated[
            File, "Python file with map and reduce, or an app that comes along: wordcount"
        ] = None,
        input: Annotated[Globs, "input files: a quoted glob; repeatable"] = (),
        output: Annotated[File, "a new folder, or a URL such as s3://bucket/words"] = None,
        arg: Annotated[
            Mapping[str, object] | Several,
            Value(several=True, joint="="),
            "KEY=VALUE, an argument of the app; repeatable",
        ] = (),
        engine: Annotated[
            Text, "engine: sequential (default), cluster, processes, dask, spark, ray"
        ] = None,
        address: Annotated[
            Text,
            "address of the Dask scheduler, Spark master or Ray cluster (default: start one here)",
        ] = None,
        keep: Annotated[File, "folder for readable copies of the intermediate files"] = None,
        **options: Unpack[TaskOptions],
    ) -> "Result[Output]":
        """Run your own map and reduce functions over files.

        Example: fab map-reduce --app grep --arg pattern=whale --input '/data/*' --output found
        """
        from faultline.jobs import run_map_reduce

        inputs, arguments = listed(input, None), listed(arg, None)
        for name, value in (("app", app), ("input", inputs), ("output", output)):
            if not value:
                raise UsageError(f"--{name} is missing. Run `fab --help map-reduce` for usage.")
        file = run_map_reduce.app_file(str(app))
        if engine != "cluster":
            for name in sorted(options.keys() & {"name", "no_speculation", "task_timeout"}):
                raise UsageError(f"--{name.replace('_', '-')} requires --engine cluster.")
            values = {"app": file, "input": inputs, "output": output, "arg": arguments, **options}
            values |= {"engine": engine, "address": address, "keep": keep}
            return run_map_reduce.on_this_machine(values, self._listener)
        if address or keep:
            option = "--address" if address else "--keep"
            raise UsageError(f"{option} cannot be used with --engine cluster.")
        from faultline.jobs.mapreduce.request import request

        inventory = self._open()
        job = request(inventory, file, inputs, str(output), arg=arguments, **options)
        return run_map_reduce.on_cluster(inventory, job, self._listener)

    @command
    def retract(
        self,
        *,
        input: Annotated[
            Globs, "files to retract: a quoted glob; may name deleted files; repeatable"
        ] = (),
        job: Job = None,
        no_wait: Annotated[bool, "return when it has begun"] = False,
    ) -> "Result[JobResult]":
        """Remove some files' counts from a job's result.

        Example: fab retract --input '/data/books/draft-*.txt' --job books
        """
        from faultline.jobs.planning import input_patterns, revisions
        from faultline.jobs.revise_job import revise

        inventory = self._open()
        if not (inputs := listed(input, None)):
            raise UsageError(
                "--input is missing. Specify the files to retract, as in --input '/path/*.txt'."
            )
        change = partial(revisions.retract, name=job or "", pattern=input_patterns.joined(inputs))
        return revise(inventory, change, self._listener, wait=not no_wait)

    @command
    def retry_dead(self, *, job: Job = None) -> "Result[Retried]":
        """Retry a job's dead splits after fixing the cause.

        Example: fab retry-dead --job books
        """
        from faultline.jobs.revise_job import retry_dead

        return retry_dead(self._open(), job or "")

    @command
    def jobs(self) -> "Result[Jobs]":
        """List all jobs: state, files, bytes, words, age and memory.

        Exit code 1: a host does not answer.

        Example: fab jobs --json
        """
        from faultline.jobs.list_and_delete import jobs

        return jobs(self._open())

    @command
    def delete_job(
        self,
        *,
        job: Annotated[Text, "job name"] = None,
        older_than: Annotated[
            Duration, "delete ended jobs started longer ago than this: 7d, 12h"
        ] = None,
        all_but: Annotated[Number, "delete ended jobs, except the N newest jobs: 10"] = None,
        dry_run: DryRun = False,
    ) -> "Result[Deleted]":
        """Delete ended jobs from every Redis and every host.

        An unreachable host deletes them when it returns.

        Example: fab delete-job --older-than 7d
        """
        from faultline.jobs.list_and_delete import delete_job, delete_old

        inventory = self._open()
        if [job, older_than, all_but].count(None) != 2 or job == "":
            raise UsageError(
                "Specify the jobs to delete with exactly one of --job, --older-than or --all-but."
            )
        if job:
            return delete_job(inventory, job, dry_run=dry_run)
        age = allowed.AGE.optional("--older-than", older_than, None)
        kept = allowed.ROWS.optional("--all-but", all_but, None)
        return delete_old(inventory, age, kept, dry_run=dry_run)

    @command
    def cancel_job(self, *, job: Annotated[Text, "job name"] = None) -> "Result[Deleted]":
        """End a running job, and delete its counts.

        Example: fab cancel-job --job books
        """
        from faultline.jobs.list_and_delete import delete_job

        inventory = self._open()
        if not job:
            raise UsageError("--job is missing. Specify the job to cancel with --job NAME.")
        return delete_job(inventory, job, running=True)
