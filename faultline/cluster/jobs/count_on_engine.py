"""Count words on Dask, Spark or this machine's cores, for `fab start-job --engine`.

The command plans the job and collects its results. The tasks are in wc/mapreduce/word_count_job.py.
The command runs in the `fab` process, because starting another Python would slow down every job.
"""

from __future__ import annotations

import shlex
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import ExitStack
from operator import itemgetter
from typing import TYPE_CHECKING, Any, cast

import msgspec

from faultline.cluster.jobs import input_notes, input_patterns
from faultline.cluster.jobs.job_lookup import IncompleteJobError
from faultline.cluster.jobs.job_request import JobRequest, job_request
from faultline.cluster.jobs.progress.top_words import table
from faultline_common.files.user_paths import absolute
from faultline_common.reporting.exit_codes import (
    Interrupted,
    UsageError,
    handle_hangup,
)
from faultline_common.reporting.formats import format_duration, format_size
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import plural
from provision.inventory.schema import Inventory
from provision.inventory.units import count
from provision.software import extension
from wc.errors import AppError, CannotRunJob
from wc.inputs.expand import InputError, expand_all
from wc.jobs.input_findings import Findings, RecordNotes
from wc.jobs.job_options import MAP_REDUCE_OPTIONS
from wc.mapreduce.base_job import WARNING_PREFIX, Counters
from wc.mapreduce.engines.base import Engine
from wc.mapreduce.formats import contents
from wc.mapreduce.formats.counted_input import CountedInput
from wc.mapreduce.standalone.engine_run import Target, publish, running
from wc.mapreduce.word_count_job import (
    NOTES_PREFIX,
    WORD_PREFIX,
    WordCountJob,
    map_tasks,
    reduce_tasks,
)

if TYPE_CHECKING:
    from faultline.cluster.jobs.start_job import JobResult

_NO_REPLICAS = "the counts are written to --output instead of to replicas"
_NO_JOB = "the cluster does not keep the job. Count all the files into a new --output instead"
_NO_HOSTS = "the engine runs the tasks on its own workers"
#: The options that need a faultline cluster, and why.
CLUSTER_OPTIONS = {
    **dict.fromkeys(("repair", "write_quorum", "publish", "commit"), _NO_REPLICAS),
    **dict.fromkeys(("update", "replace"), _NO_JOB),
    **dict.fromkeys(("local", "workers", "no_speculation"), _NO_HOSTS),
    "name": "the result is identified by its --output",
    "no_wait": "the job only runs for as long as this command does",
}
REDUCES = count(1, int(MAP_REDUCE_OPTIONS["reduces"].maximum or 0))


def count_on_engine(
    inventory: Inventory, inputs: list[str], given: Mapping[str, Any], top: int, listener: Listener
) -> Result[JobResult]:
    """Count the words in files, write all of the counts to --output, and return the top ones.

    ``given`` has the command's options. Only the defaults for jobs are taken from the inventory.
    """
    options = {name: one for name, one in given.items() if one is not None and one is not False}
    target = _target(options)
    reduces = REDUCES.optional("--reduces", options.pop("reduces", None), 0)
    if not inputs and inventory.job.input:
        inputs = input_patterns.of_inventory(inventory)
        listener.say(f"Counting {inventory.job.input} (from [job] input in {inventory.path}).")
    request = job_request(inventory, inputs, **options)
    handle_hangup()  # Remove the intermediate files in that case too.
    try:
        answer = _run(request, target, reduces, top, listener)
    except (CannotRunJob, InputError, OSError) as error:
        raise UsageError(str(error)) from None
    except AppError as error:
        raise IncompleteJobError(f"The job failed, and wrote no output. {error}") from None
    except KeyboardInterrupt:
        raise Interrupted("The job was interrupted. Run the command again to start over.") from None
    words, rate = plural(answer["distinct"], "distinct word"), answer["bytes"] / answer["seconds"]
    listener.say(
        f"complete: {words} ({answer['tokens']:,} total) in {format_duration(answer['seconds'])} "
        f"({format_size(rate)}/s)"
    )
    listener.say(f"To check the counts, run `fab verify --output {shlex.quote(target.output)}`.")
    return Result(answer, table(answer["words"]) if top else ())


def _run(
    request: JobRequest, target: Target, reduces: int, top: int, listener: Listener
) -> JobResult:
    """Plan a job, run it and publish its output."""
    began, findings, reading = time.monotonic(), Findings(listed=time.time()), request.reading
    target.check()
    with listener.activity() as show:
        files = expand_all(
            request.input.split("\n"),
            reading,
            findings,
            progress=lambda seen: show(f"checking the input: {plural(seen, 'file')}"),
        )
    input_notes.require_field(reading, findings)
    size, task_bytes = sum(file.size for file in files), request["split_size"]
    batches = map_tasks(files, reading, 0 if task_bytes == "auto" else task_bytes)
    job = WordCountJob(batches, reduces or reduce_tasks(files), target.new_folder(), reading, top)
    listener.say(
        f"counting on {target.engine}: {plural(len(files), 'file')}, {format_size(size)}, "
        f"{plural(len(batches), 'map task')}, {plural(job.reduces, 'reduce task')}"
    )
    notes = input_notes.report(findings, listener)
    _provide_extension(listener)
    with ExitStack() as cleanup:
        with running(job, target, cleanup) as (engine, job):
            counted = _run_tasks(engine, job, size, listener)
        input_notes.require_field(reading, findings, _record_notes(counted))
        contents.record(job.output, escapes=False, quoted=True)
        CountedInput(files, reading, request.input, findings.listed).save(job.output)
        publish(job, output := absolute(target.output))
    notes |= input_notes.report_records(reading, _record_notes(counted), listener)
    words = _prefixed(counted, WORD_PREFIX).items()
    return cast("JobResult", notes) | {
        "engine": target.engine,
        "output": output,
        "complete": True,
        "words": sorted(words, key=itemgetter(1, 0), reverse=True)[:top],
        "distinct": counted["distinct"],
        "tokens": counted["tokens"],
        "bytes": size,
        "maps": len(batches),
        "reduces": job.reduces,
        "shuffled": counted["shuffled"],
        "seconds": time.monotonic() - began,
        "warnings": sorted(_prefixed(counted, WARNING_PREFIX)),
    }


def _target(options: dict[str, Any]) -> Target:
    """Remove the options that say where the job runs from ``options``, and return them.

    Raises UsageError if --output is missing, or if an option needs a faultline cluster.
    """
    engine, address, output, folder = (str(options.pop(name, "")) for name in Target._fields)
    for name in sorted(options.keys() & CLUSTER_OPTIONS.keys()):
        raise UsageError(
            f"--{name.replace('_', '-')} cannot be used with --engine {engine}, because "
            f"{CLUSTER_OPTIONS[name]}."
        )
    if not output:
        raise UsageError(
            f"--engine {engine} requires --output. Specify a new directory for the counts, or a "
            "URL such as s3://bucket/counts."
        )
    return Target(engine, address, output, folder and absolute(folder))


def _provide_extension(listener: Listener) -> None:
    """Build the C extension unless it is already there and up to date."""
    try:
        extension.install()
    except (extension.CannotBuild, OSError) as error:
        if not extension.IN_PLACE.exists():  # Another user may have built it.
            listener.warn(f"warning: Cannot build the C extension. {error}")


def _run_tasks(engine: Engine, job: WordCountJob, size: int, listener: Listener) -> Counters:
    """Run the map and reduce tasks, showing their progress and warnings, and sum their counters."""
    counted: Counters = Counter()
    with listener.activity() as show:
        for method, names in (("map", list(job.splits)), ("reduce", range(job.reduces))):
            show(f"{method} 0/{len(names):,}")
            for done, counters in enumerate(engine.run(job, method, names), 1):
                for warning in _prefixed(counters, WARNING_PREFIX):
                    if not counted[f"{WARNING_PREFIX}{warning}"]:
                        listener.warn(f"warning: {warning}")
                counted.update(counters)
                read = f"{format_size(counted['bytes'])} of {format_size(size)} counted"
                show(f"{method} {done:,}/{len(names):,}, {read}")
    return counted


def _record_notes(counted: Counters) -> RecordNotes:
    total = RecordNotes()
    for notes in Counter(_prefixed(counted, NOTES_PREFIX)).elements():
        total.add(msgspec.json.decode(notes, type=RecordNotes))
    return total


def _prefixed(counters: Counters, prefix: str) -> dict[str, int]:
    return {name[len(prefix) :]: n for name, n in counters.items() if name.startswith(prefix)}
