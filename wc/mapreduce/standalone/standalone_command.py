"""The `python -m wc.mapreduce` command, with its options, messages and exit codes.

It plans a job, runs it on an engine and publishes its output, without a faultline cluster.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import msgspec

from faultline_common.files import archive
from faultline_common.files.user_paths import absolute, patterns
from wc.errors import AppError, CannotRunJob
from wc.inputs.expand import InputError, expand_all
from wc.inputs.split_reader import BadInput
from wc.jobs.findings import Findings
from wc.jobs.job_options import MAP_REDUCE_OPTIONS, Option, Reading
from wc.jobs.manifests.manifest import InputFile, Manifest, group_small_files
from wc.jobs.manifests.splits import Split
from wc.mapreduce import job_summary
from wc.mapreduce.apps import app_environment, combiner_check
from wc.mapreduce.apps.app_environment import STDERR, STDOUT, redirected
from wc.mapreduce.apps.app_source import AppSource
from wc.mapreduce.base_job import Counters
from wc.mapreduce.engines.base import ENGINES
from wc.mapreduce.formats import chaining, contents
from wc.mapreduce.formats.readers import SPLITTABLE
from wc.mapreduce.job import MapReduceJob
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
    "maps": "Approximate number of map tasks (default: one per 16 MiB).",
    "reduces": "Number of reduce tasks (default: 1). Each task writes one output file.",
    "skip_bad_records": "Skip and report up to N bad records per map task.",
    "keep": "Save human-readable copies of the intermediate files in DIR.",
}
PLACEHOLDERS = {"skip_bad_records": "N", "keep": "DIR", "folder": "FOLDER"}

#: Without --maps, use one map task per SPLIT_BYTES of input, up to MAX_MAPS tasks.
SPLIT_BYTES, MAX_MAPS = 16 << 20, 1000
#: Maximum number of small files in a map task, unless that would make more than MAX_MAPS tasks.
FILES_PER_TASK = 64


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m wc.mapreduce",
        description="Run an app's map and reduce functions on a set of files.",
        epilog="exit codes: 0 success, 1 the app failed, 2 usage error, 130 interrupted\n"
        f"example: {EXAMPLE}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--app", required=True, type=os.path.expanduser,
        help="Python file that defines the map and reduce functions.")  # fmt: skip
    inputs = parser.add_mutually_exclusive_group(required=True)
    inputs.add_argument(
        "--input", action="append", help="A quoted glob, or an output directory. Can be repeated."
    )
    inputs.add_argument(
        "--stdin", action="store_true", help="Read a JSON list of globs from standard input."
    )
    add("--output", required=True, type=os.path.expanduser,
        help="Output directory to create, or a URL such as s3://bucket/words.")  # fmt: skip
    add("--arg", action="append", default=[], metavar="KEY=VALUE",
        help="Pass an argument to the app. Can be repeated.")  # fmt: skip
    add("--engine", choices=ENGINES, default="sequential",
        help="Engine to run the tasks on (default: sequential).")  # fmt: skip
    for name, option in MAP_REDUCE_OPTIONS.items():
        if option.engines != "cluster":
            text = HELP.get(name, MAP_REDUCE_OPTIONS.help[name])
            add(f"--{name.replace('_', '-')}", help=text, **_settings(name, option))
    add("--packages", type=absolute, metavar="DIR",
        help="Directory in which the app's pip packages are installed.")  # fmt: skip
    add("--json", action="store_true", help="Print the result as JSON.")
    return parser


def _settings(name: str, option: Option) -> dict[str, Any]:
    """Tell argparse how to parse an option."""
    if option.default is False:
        return {"action": "store_true"}
    if option.choices:
        return {"choices": option.choices, "default": option.default}
    metavar = PLACEHOLDERS.get(name, option.placeholder or None)
    if option.placeholder == "PATH":
        return {"type": absolute, "metavar": metavar}
    parse = _positive if type(option.default) is int else type(option.default)
    return {"type": parse, "default": option.default, "metavar": metavar}


def _positive(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"Expected a positive integer, got {text!r}.")
    return int(text)


def main(words: list[str] | None = None, out: Callable[..., None] = print) -> int:
    options = _parser().parse_args(words)
    descriptors = [STDOUT] if options.json else []  # Keep the app's output out of the JSON.
    try:
        with redirected(STDERR, *descriptors):
            figures = _run(options)
    except (CannotRunJob, InputError, OSError) as error:
        reason, code = str(error), 2
    except (AppError, BadInput, DamagedRun) as error:
        reason, code = str(error), 1
    except KeyboardInterrupt:
        reason, code = "The job was interrupted. No output was written.", 130
    else:
        for line in figures["warnings"]:
            print(line, file=sys.stderr)
        out(json.dumps(figures) if options.json else job_summary.line(figures))
        return 0
    if options.json:
        out(json.dumps({"error": {"kind": "map-reduce", "message": reason}}))
    print(reason, file=sys.stderr)
    return code


class _Plan(NamedTuple):
    """A job, the splits on which to check its combine function, and the warnings so far."""

    job: MapReduceJob
    sample: dict[str, Split]
    escapes: bool
    warnings: list[str]


def _run(options: argparse.Namespace) -> dict[str, Any]:
    """Run a job and return its statistics (see wc/mapreduce/job_summary.py).

    May raise AppError, InputError, BadInput, DamagedRun, CannotRunJob or OSError.
    """
    target = Target(options.engine, options.address, options.output, options.folder)
    target.check()
    if options.keep:
        Path(options.keep).mkdir(parents=True, exist_ok=True)
    began, output = time.monotonic(), absolute(options.output)
    with ExitStack() as cleanup:
        planned, sample, escapes, warnings = _plan(options, target.new_folder(), cleanup)
        with running(planned, target, cleanup) as (engine, job):
            if sample:
                with app_environment.restored():  # The sequential engine loads the app here.
                    trial = replace(planned, splits=sample)
                    warnings += next(engine.run(trial, "check_combiner", [0]))
            counted = _progress("map", engine.run(job, "map", list(job.splits)), len(job.splits))
            job_summary.require_usable_records(counted)
            if options.keep:
                if job.url:
                    StoredJob(job).fetch(job.splits)
                mit_lab_files.write_intermediate(job, Path(options.keep))
            reduced = engine.run(job, "reduce", range(job.reduces))
            counted += _progress("reduce", reduced, job.reduces)
        if options.keep:
            mit_lab_files.write_results(job, Path(options.keep))
        notes = job.notes()
        contents.record(job.output, escapes=escapes)
        publish(job, output)
    figures = job_summary.figures(counted, notes)
    return {
        "output": options.output,
        "maps": len(job.splits),
        "reduces": job.reduces,
        "seconds": round(time.monotonic() - began, 3),
        **figures,
        "warnings": [*figures["warnings"], *warnings],
    }


def _plan(options: argparse.Namespace, folder: Path, cleanup: ExitStack) -> _Plan:
    """Check the app and divide the input into map tasks. ``cleanup`` removes the app's copy."""
    if options.packages and not os.path.isdir(options.packages):
        raise CannotRunJob(f"--packages must be a directory, got {options.packages}.")
    arguments = dict(argument.partition("=")[::2] for argument in options.arg)
    source = AppSource.read(options.app)
    try:
        globs = patterns(json.load(sys.stdin) if options.stdin else options.input)
    except ValueError as error:
        raise CannotRunJob(f"--input {error}") from None
    try:
        encoding = codec_name(options.encoding)
    except ValueError as error:
        raise CannotRunJob(str(error)) from None
    workspace = source.workspace(arguments)
    if workspace.is_copy:
        copy = cleanup.enter_context(TemporaryDirectory(prefix="faultline-app-"))
        archive.unpack(source.archive(), Path(copy))
        workspace = msgspec.structs.replace(workspace, directory=copy)
    workspace = msgspec.structs.replace(workspace, packages=options.packages or "")
    extra = MAP_REDUCE_OPTIONS.extra
    job = MapReduceJob(
        source.path, source.text, arguments, options.reader, {}, options.reduces, folder,
        options.skip_bad_records, workspace, encoding=encoding, errors=options.encoding_errors,
        options={name: getattr(options, name, default) for name, default in extra.items()},
    )  # fmt: skip
    with app_environment.restored():
        reader, combines, escapes = job.app.reader, job.app.combines, job.app.escapes
    cleanup.enter_context(app_environment.restored())  # The sequential engine loads the app again.
    errors = "replace" if job.most_bad else job.errors  # The tasks can skip invalid lines.
    findings = Findings()
    reading = Reading(errors=errors, encoding=encoding)
    in_process = options.engine == "sequential"
    files = expand_all(chaining.resolve(globs), reading, findings, in_process=in_process)
    if reader not in SPLITTABLE:
        files = [file._replace(whole=True) for file in files]
    per_task = max(FILES_PER_TASK, -(-len(files) // MAX_MAPS))
    # The limit on bad records is per task, so grouping files would allow fewer of them in total.
    splits = _splits(files, options.maps, 1 if job.most_bad else per_task)
    sample = combiner_check.sample(files, reader) if combines else {}
    warnings = source.warnings(arguments)
    warnings += job_summary.maps_warning(options.maps, files)
    warnings += findings.uncommitted_notes()
    warnings += findings.lfs_warnings()
    return _Plan(replace(job, reader=reader, splits=splits), sample, escapes, warnings)


def _splits(files: list[InputFile], maps: int, files_per_task: int) -> dict[str, Split]:
    size = sum(file.size for file in files)
    maps = maps or min(MAX_MAPS, size // SPLIT_BYTES + 1)
    # Use the same split size as the MIT course: input size / M + 1.
    split_size = size // maps + 1
    manifest = Manifest(split_size, group_small_files(files, files_per_task, split_size))
    return {str(seq - 1): split for seq, split in manifest.splits(1, manifest.total)}


def _progress(phase: str, answers: Iterator[Counters], total: int) -> Counters:
    """Add up the task counters as they arrive, showing progress if stderr is a terminal."""
    counted: Counters = Counter()
    for number, answer in enumerate(answers, 1):
        counted.update(answer)
        if sys.stderr.isatty():
            end = "\n" if number == total else ""
            print(f"\r{phase} {number}/{total}", end=end, file=sys.stderr, flush=True)
    return counted
