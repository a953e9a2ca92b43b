"""The `python -m wc.mapreduce` command, with its options, messages and exit codes.

It plans a job, runs it on an engine and publishes its output, without a faultline cluster.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from faultline_common.files import archive
from faultline_common.files.user_paths import absolute, patterns
from wc.errors import AppError, CannotRunJob
from wc.inputs.expand import InputError, expand_all
from wc.inputs.split_reader import BadInput
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import MAP_REDUCE_OPTIONS, Option, Reading
from wc.jobs.manifests.manifest import InputFile, Manifest, group_small_files
from wc.jobs.manifests.splits import Split
from wc.jobs.tasks import Workspace
from wc.mapreduce import job_summary
from wc.mapreduce.apps import app_environment, combiner_check
from wc.mapreduce.apps.app_arguments import parse_arguments
from wc.mapreduce.apps.app_environment import STDERR, STDOUT, redirected
from wc.mapreduce.apps.app_source import AppSource
from wc.mapreduce.base_job import Counters
from wc.mapreduce.engines.base import ENGINES, Engine
from wc.mapreduce.formats import chaining, contents
from wc.mapreduce.formats.readers import SPLITTABLE
from wc.mapreduce.job import MapReduceJob
from wc.mapreduce.job_summary import Summary
from wc.mapreduce.sorted_runs import DamagedRun
from wc.mapreduce.standalone import mit_lab_files
from wc.mapreduce.standalone.engine_run import Target, publish, running
from wc.mapreduce.stored_job import StoredJob
from wc.text.charset import codec_name

EXAMPLE = (
    "python -m wc.mapreduce --app apps/grep.py --arg pattern=whale --input '/data/*.txt' "
    "--output /tmp/whales"
)
#: The help texts and placeholders that differ from those of `fab map-reduce`.
HELP = {
    "encoding": "Encoding of files without a byte order mark (default: utf-8).",
    "encoding_errors": "Fail on invalid bytes (the default), or replace them with U+FFFD.",
    "reader": "How to divide the input into records (default: set by the app).",
    "maps": "Approximate number of map tasks, up to 100,000 (default: one per 16 MiB).",
    "reduces": "Number of reduce tasks, up to 9,999 (default: 1). Each writes one output file.",
    "skip_bad_records": "Skip and report up to N bad records per map task.",
    "keep": "Save human-readable copies of the intermediate files in DIR.",
}
PLACEHOLDERS = {"skip_bad_records": "N", "keep": "DIR", "folder": "FOLDER"}

#: Without --maps, use one map task per SPLIT_BYTES of input, up to MAX_MAPS tasks.
SPLIT_BYTES = 16 << 20
MAX_MAPS = 1000
#: Maximum number of small files in a map task, unless that would make more than MAX_MAPS tasks.
FILES_PER_TASK = 64

EXIT_APP_FAILED = 1
EXIT_USAGE_ERROR = 2
EXIT_INTERRUPTED = 130


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m wc.mapreduce",
        description="Run an app's map and reduce functions on a set of files.",
        epilog="exit codes: 0 success, 1 the app failed, 2 usage error, 130 interrupted\n"
        f"example: {EXAMPLE}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    _add_basic_arguments(parser)
    for name, option in MAP_REDUCE_OPTIONS.items():
        if option.engines != "cluster":
            _add_job_option(parser, name, option)

    parser.add_argument(
        "--packages",
        type=absolute,
        metavar="DIR",
        help="Directory in which the app's pip packages are installed.",
    )
    parser.add_argument("--json", action="store_true", help="Print the result as JSON.")
    return parser


def _add_basic_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments that choose the app, its input and output, and the engine."""
    parser.add_argument(
        "--app",
        required=True,
        type=os.path.expanduser,
        help="Python file that defines the map and reduce functions.",
    )

    inputs = parser.add_mutually_exclusive_group(required=True)
    inputs.add_argument(
        "--input", action="append", help="A quoted glob, or an output directory. Can be repeated."
    )
    inputs.add_argument(
        "--stdin", action="store_true", help="Read a JSON list of globs from standard input."
    )

    parser.add_argument(
        "--output",
        required=True,
        type=os.path.expanduser,
        help="Output directory to create, or a URL such as s3://bucket/words.",
    )
    parser.add_argument(
        "--arg",
        action="append",
        default=[],
        metavar="KEY=VALUE",
        help="Pass an argument to the app. Can be repeated.",
    )
    parser.add_argument(
        "--engine",
        choices=ENGINES,
        default="sequential",
        help="Engine to run the tasks on (default: sequential).",
    )


def _add_job_option(parser: argparse.ArgumentParser, name: str, option: Option) -> None:
    """Add one of the options that this command shares with `fab map-reduce`."""
    flag = f"--{name.replace('_', '-')}"
    help_text = HELP.get(name, MAP_REDUCE_OPTIONS.help[name])
    metavar = PLACEHOLDERS.get(name, option.placeholder or None)
    add_flag = partial(parser.add_argument, flag, help=help_text)

    # As with `fab`, the type of the default determines how the value is parsed.
    if option.default is False:
        add_flag(action="store_true")
    elif option.choices:
        add_flag(choices=option.choices, default=option.default)
    elif option.placeholder == "PATH":
        add_flag(type=absolute, metavar=metavar)
    elif type(option.default) is int:
        add_flag(type=partial(_integer, option=option), default=option.default, metavar=metavar)
    else:
        add_flag(type=type(option.default), default=option.default, metavar=metavar)


def _integer(text: str, option: Option) -> int:
    """Parse a number within an option's limits."""
    maximum = option.maximum or math.inf
    if text.isdecimal() and option.minimum <= int(text) <= maximum:
        return int(text)

    limits = f"from {option.minimum} to {maximum:,}" if option.maximum else "that is not negative"
    raise argparse.ArgumentTypeError(f"Expected an integer {limits}, got {text!r}.")


def main(words: list[str] | None = None, out: Callable[..., None] = print) -> int:
    """Run the command with the arguments ``words``, and return its exit code."""
    options = _parser().parse_args(words)

    def fail(reason: str, exit_code: int) -> int:
        if options.json:
            out(json.dumps({"error": {"kind": "map-reduce", "message": reason}}))
        print(reason, file=sys.stderr)
        return exit_code

    # With --json, send whatever the app prints to stderr, to keep it out of the JSON.
    streams_to_redirect = [STDOUT] if options.json else []
    try:
        with redirected(streams_to_redirect, to=STDERR):
            summary = _run(options)
    except (CannotRunJob, InputError, OSError) as error:
        return fail(str(error), EXIT_USAGE_ERROR)
    except (AppError, BadInput, DamagedRun) as error:
        return fail(str(error), EXIT_APP_FAILED)
    except KeyboardInterrupt:
        return fail("The job was interrupted. No output was written.", EXIT_INTERRUPTED)

    for warning in summary["warnings"]:
        print(warning, file=sys.stderr)
    out(json.dumps(summary) if options.json else job_summary.line(summary))
    return 0


@dataclass(frozen=True)
class _Plan:
    """A job that is ready to run.

    - ``sample``: the splits on which to check the app's combine function, if it has one.
    - ``escapes``: the app's `escape` setting.
    - ``warnings``: the warnings about the input.
    """

    job: MapReduceJob
    sample: dict[str, Split]
    escapes: bool
    warnings: list[str]


def _run(options: argparse.Namespace) -> Summary:
    """Run a job and return its statistics.

    May raise AppError, InputError, BadInput, DamagedRun, CannotRunJob or OSError.
    """
    target = Target(options.engine, options.address, options.output, options.folder)
    target.check()
    keep = Path(options.keep) if options.keep else None
    if keep:
        keep.mkdir(parents=True, exist_ok=True)

    began = time.monotonic()
    output = absolute(options.output)  # Loading the app may change the working directory.
    with ExitStack() as cleanup:
        plan = _plan(options, target.new_folder(), cleanup)
        with running(plan.job, target, cleanup) as (engine, job):
            _check_combiner(engine, plan)
            counters = _run_tasks(engine, job, keep)

        figures = job_summary.figures(counters, job.notes())
        job_summary.require_deterministic(figures)
        if keep:
            mit_lab_files.write_results(job, keep)
        contents.record(job.output, escapes=plan.escapes)
        publish(job, output)

    figures["warnings"] += plan.warnings
    return {
        "output": options.output,
        "maps": len(job.splits),
        "reduces": job.reduces,
        "seconds": round(time.monotonic() - began, 3),
        **figures,
    }


def _check_combiner(engine: Engine, plan: _Plan) -> None:
    """Raise AppError if the app's combine function is wrong."""
    if not plan.sample:
        return
    with app_environment.restored():  # The sequential engine loads the app in this process.
        engine.check_combiner(replace(plan.job, splits=plan.sample))


def _run_tasks(engine: Engine, job: MapReduceJob, keep: Path | None) -> Counters:
    """Run the map and reduce tasks, and return the sum of their counters.

    If ``keep`` is set, readable copies of the intermediate files are written to that directory.
    """
    map_results = engine.run(job, "map", list(job.splits))
    map_counters = _sum_with_progress("map", map_results, len(job.splits))
    job_summary.require_usable_records(map_counters)

    if keep:
        if job.url:
            StoredJob(job).fetch(job.splits)
        mit_lab_files.write_intermediate(job, keep)

    reduce_results = engine.run(job, "reduce", range(job.reduces))
    return map_counters + _sum_with_progress("reduce", reduce_results, job.reduces)


def _plan(options: argparse.Namespace, folder: Path, cleanup: ExitStack) -> _Plan:
    """Check the app and divide the input into map tasks.

    If the app runs in a temporary copy of its files, ``cleanup`` removes that copy.
    """
    if options.packages and not os.path.isdir(options.packages):
        raise CannotRunJob(f"--packages must be a directory, got {options.packages}.")

    source = AppSource.read(options.app)
    globs = _input_globs(options)
    job = _job_without_input(options, source, globs, folder, cleanup)

    # Loading the app changes our working directory and imports. Restore both right away.
    with app_environment.restored():
        app = job.app

    # The sequential engine loads the app again to run the tasks, so also restore both at the end.
    cleanup.enter_context(app_environment.restored())

    findings = Findings()
    files = _input_files(globs, job, findings, in_process=options.engine == "sequential")
    splits = _splits(files, options.maps, skips_bad_records=bool(job.most_bad))
    return _Plan(
        job=replace(job, reader=app.reader, splits=splits),
        sample=combiner_check.sample(files, app.reader) if app.combines else {},
        escapes=app.escapes,
        warnings=[
            *job_summary.maps_warning(options.maps, files),
            *findings.uncommitted_notes(),
        ],
    )


def _input_globs(options: argparse.Namespace) -> list[str]:
    try:
        return patterns(json.load(sys.stdin) if options.stdin else options.input)
    except ValueError as error:
        raise CannotRunJob(f"--input {error}") from None


def _job_without_input(
    options: argparse.Namespace,
    source: AppSource,
    globs: list[str],
    folder: Path,
    cleanup: ExitStack,
) -> MapReduceJob:
    """Return the job that the options describe, without any splits yet."""
    try:
        encoding = codec_name(options.encoding)
    except ValueError as error:
        raise CannotRunJob(str(error)) from None

    arguments = parse_arguments(options.arg)
    defaults = MAP_REDUCE_OPTIONS.extra
    extra_options = {name: getattr(options, name, default) for name, default in defaults.items()}
    return MapReduceJob(
        app_path=source.path,
        source=source.text,
        arguments=arguments,
        reader=options.reader,
        splits={},
        reduces=options.reduces,
        folder=folder,
        most_bad=options.skip_bad_records,
        workspace=_prepare_workspace(source, arguments, globs, options.packages or "", cleanup),
        encoding=encoding,
        errors=options.encoding_errors,
        options=extra_options,
    )


def _prepare_workspace(
    source: AppSource,
    arguments: dict[str, str],
    globs: list[str],
    packages: str,
    cleanup: ExitStack,
) -> Workspace:
    """Return the app's workspace, after copying its files to a temporary directory if necessary."""
    workspace = source.workspace(arguments, globs)
    if workspace.is_copy:
        copy = cleanup.enter_context(TemporaryDirectory(prefix="faultline-app-"))
        archive.unpack(source.archive(), Path(copy))
        workspace = msgspec.structs.replace(workspace, directory=copy)
    return msgspec.structs.replace(workspace, packages=packages)


def _input_files(
    globs: list[str], job: MapReduceJob, findings: Findings, *, in_process: bool
) -> list[InputFile]:
    """List and check the input files, and mark them as whole if the reader cannot split them."""
    # If the tasks can skip invalid lines, the check must not reject a file for having them.
    errors = "replace" if job.most_bad else job.errors
    reading = Reading(errors=errors, encoding=job.encoding)
    files = expand_all(chaining.resolve(globs), reading, findings, in_process=in_process)

    if job.app.reader in SPLITTABLE:
        return files
    return [file._replace(whole=True) for file in files]


def _splits(files: list[InputFile], maps: int, *, skips_bad_records: bool) -> dict[str, Split]:
    """Divide the files into about ``maps`` map tasks, and return each task's split by name.

    If ``maps`` is not set, the number of tasks is chosen from the size of the input.
    """
    total_size = sum(file.size for file in files)
    if not maps:
        maps = min(MAX_MAPS, total_size // SPLIT_BYTES + 1)
    split_size = total_size // maps + 1  # The MIT course uses the same formula.

    if skips_bad_records:
        # Each task may skip a limited number of records. Files that shared a task would have to
        # share that limit.
        files_per_task = 1
    else:
        files_per_task = max(FILES_PER_TASK, math.ceil(len(files) / MAX_MAPS))

    manifest = Manifest(split_size, group_small_files(files, files_per_task, split_size))
    # A manifest numbers its splits from 1, but map tasks are numbered from 0.
    return {str(seq - 1): split for seq, split in manifest.splits(1, manifest.total)}


def _sum_with_progress(phase: str, results: Iterator[Counters], task_count: int) -> Counters:
    """Add up the task counters as they arrive, showing progress if stderr is a terminal."""
    totals: Counters = Counter()
    for finished, counters in enumerate(results, 1):
        totals.update(counters)
        if sys.stderr.isatty():
            end = "\n" if finished == task_count else ""
            print(f"\r{phase} {finished}/{task_count}", end=end, file=sys.stderr, flush=True)
    return totals
