"""Commands that start, change and end jobs."""

from typing import Annotated

from faultline.tasks.command import (
    DryRun,
    Duration,
    File,
    Files,
    Globs,
    Job,
    Number,
    Seed,
    Text,
    Value,
    command,
)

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


class JobCommands:
    """Jobs"""

    @command("faultline.control.commands.jobs.start_job", input="inputs")
    def start_job(
        self,
        *,
        input: Annotated[
            Globs,
            "files to count: a quoted glob, repeatable; ** matches subfolders, {a,b} a or b",
        ] = (),
        name: Annotated[
            Text, "job name (default: generated); an existing name attaches to that job"
        ] = None,
        top: Top = None,
        tokenizer: Tokenizer = None,
        encoding_errors: EncodingErrors = None,
        split_size: Annotated[
            Number, Value("SIZE"), "split size: auto (default), or bytes: 65536, 8MB (10^6), 8MiB"
        ] = None,
        local: Annotated[
            bool, "hosts hold different files: each counts its own that match"
        ] = False,
        no_speculation: Annotated[
            bool, "do not run speculative copies of slow splits (to compare)"
        ] = False,
        write_quorum: Annotated[
            Number,
            "number of replicas that must acknowledge a commit (default: from the inventory)",
        ] = None,
        workers: Annotated[
            Number, "number of workers, taken from hosts in turn (default: all)"
        ] = None,
        publish: Annotated[
            Number,
            "size of the published sorted set: N most frequent words, all, or auto (default):"
            " 100000",
        ] = None,
        commit: Annotated[
            Text,
            Value("METHOD"),
            "commit method: delta (default); fcall, pipeline, per-word to compare, only with"
            " replication = single",
        ] = None,
        update: Annotated[
            bool, "update job --name: count new and changed files, retract deleted ones"
        ] = False,
        replace: Annotated[bool, "delete the ended job --name and count all files anew"] = False,
        no_wait: Annotated[bool, "return when the job has started"] = False,
        repair: Repair = None,
    ) -> None:
        """Count the words of files, and show the most frequent ones.

        Without --input and --name it counts [job] input of the inventory. Without
        that it starts a sample job of 150 s, or follows the one that runs.

        Ctrl-C stops watching; the job continues. Exit code 1: some splits were given up, or the
        job existed before and its files have changed.

        Example: fab start-job --input '/data/books/**/*.txt' --name books --top 20
        """

    @command("faultline.control.commands.stream.stream", input="inputs")
    def stream(
        self,
        *,
        input: Annotated[Globs, "files to send: a quoted glob; repeatable"] = (),
        watch: Annotated[
            File, "folder to watch instead of --input; each new file is sent once complete"
        ] = None,
        rate: Annotated[
            Number, "files per second, or max: measure the highest sustainable rate"
        ] = None,
        ramp: Annotated[
            Text,
            "linear ramp instead of --rate: 20:200:60 rises from 20 to 200 files/s in 60 s",
        ] = None,
        duration: Annotated[
            Duration,
            "stream duration: 90s, 10m (default: until every file is sent; with --loop 10m)",
        ] = None,
        loop: Annotated[bool, "after the last file begin again with the first"] = False,
        poisson: Annotated[bool, "Poisson arrivals with --rate as mean"] = False,
        seed: Seed = None,
        batch: Annotated[
            Number,
            "files sent together, at the same mean rate (default: 1); with tweets-csv: tweets per"
            " input",
        ] = None,
        policy: Annotated[
            Text,
            "policy at the --in-flight limit: block (default) delays files, shed drops them, scale"
            " delays them and adds workers",
        ] = None,
        in_flight: Annotated[
            Number, "maximum number of files sent but not yet counted (default: 5000)"
        ] = None,
        window: Annotated[
            Duration, "window length (10s, 1m): also keep each window's most frequent words"
        ] = None,
        name: Annotated[Text, "stream name (default: generated)"] = None,
        tokenizer: Tokenizer = None,
        encoding_errors: EncodingErrors = None,
        top: Top = None,
        no_wait: Annotated[bool, "return when the stream has started"] = False,
        repair: Repair = None,
    ) -> None:
        """Send files at a given rate, and measure how long each takes.

        The schedule never waits, so every delay shows as latency. Ctrl-C ends the stream.

        Example: fab stream --input '/data/books/**/*.txt' --rate 50 --loop --duration 60
        """

    @command("faultline.control.commands.stream.end_stream")
    def end_stream(self, *, job: Job = None) -> None:
        """End a stream: send no more files; count those sent.

        Example: fab end-stream --job clicks
        """

    @command("faultline.control.commands.map_reduce.map_reduce")
    def map_reduce(
        self,
        *,
        app: Annotated[
            File, "Python file with map and reduce, or an app that comes along: wordcount"
        ] = None,
        input: Annotated[Globs, "input files: a quoted glob; repeatable"] = (),
        output: Annotated[File, "a new folder, or a URL such as s3://bucket/words"] = None,
        arg: Annotated[Files, "KEY=VALUE, an argument of the app; repeatable"] = (),
        reader: Annotated[
            Text, "record type: lines, numbered-lines, file, chunk (default: the app's)"
        ] = None,
        maps: Annotated[
            Number,
            "approximate number of map tasks (default: one per 16 MiB; with cluster: by its"
            " workers)",
        ] = None,
        reduces: Annotated[
            Number, "number of reduce tasks, one output file each (default: 1)"
        ] = None,
        engine: Annotated[
            Text, "engine: sequential (default), cluster, processes, dask, spark, ray"
        ] = None,
        name: Annotated[Text, "with cluster: job name (default: generated)"] = None,
        no_speculation: Annotated[
            bool, "with cluster: no speculative copies of slow tasks (to compare)"
        ] = False,
        task_timeout: Annotated[
            Duration, "with cluster: time limit of a task: 90s, 10m (default: 10m)"
        ] = None,
        folder: Annotated[
            File, "folder for intermediate files (default: beside the output)"
        ] = None,
        address: Annotated[
            Text,
            "address of the Dask scheduler, Spark master or Ray cluster (default: start one here)",
        ] = None,
        skip_bad_records: Annotated[
            Number, "number of failing records each map task may skip"
        ] = None,
        keep: Annotated[File, "folder for readable copies of the intermediate files"] = None,
    ) -> None:
        """Run your own map and reduce functions over files.

        Example: fab map-reduce --app grep --arg pattern=whale --input '/data/*' --output found
        """

    @command("faultline.control.commands.jobs.retract", input="inputs")
    def retract(
        self,
        *,
        input: Annotated[
            Globs, "files to retract: a quoted glob; may name deleted files; repeatable"
        ] = (),
        job: Job = None,
        no_wait: Annotated[bool, "return when it has begun"] = False,
    ) -> None:
        """Remove some files' counts from a job's result.

        Example: fab retract --input '/data/books/draft-*.txt' --job books
        """

    @command("faultline.control.commands.jobs.retry_dead")
    def retry_dead(self, *, job: Job = None) -> None:
        """Retry a job's dead splits after fixing the cause.

        Example: fab retry-dead --job books
        """

    @command("faultline.control.commands.job_list.jobs")
    def jobs(self) -> None:
        """List all jobs: state, files, bytes, words, age and memory.

        Exit code 1: a host does not answer.

        Example: fab jobs --json
        """

    @command("faultline.control.commands.job_list.delete_job")
    def delete_job(
        self,
        *,
        job: Annotated[Text, "job name"] = None,
        older_than: Annotated[
            Duration, "delete ended jobs started longer ago than this: 7d, 12h"
        ] = None,
        all_but: Annotated[Number, "delete ended jobs, except the N newest jobs: 10"] = None,
        dry_run: DryRun = False,
    ) -> None:
        """Delete ended jobs from every Redis and every host.

        An unreachable host deletes them when it returns.

        Example: fab delete-job --older-than 7d
        """

    @command("faultline.control.commands.job_list.cancel_job")
    def cancel_job(self, *, job: Annotated[Text, "job name"] = None) -> None:
        """End a running job, and delete its counts.

        Example: fab cancel-job --job books
        """
