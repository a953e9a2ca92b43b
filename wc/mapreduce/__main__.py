"""The `python -m wc.mapreduce` command, which runs an app without a faultline cluster."""

from __future__ import annotations

import argparse
import json
import os
import shutil
import sys
import time
import tokenize
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import gettempdir
from typing import Any

from wc.core.files.user_paths import absolute, patterns
from wc.inputs import storage
from wc.inputs.expand import InputError, expand_all
from wc.inputs.split_reader import BadInput
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.manifests.small_files import group_small_files
from wc.mapreduce import mit_lab_files, summary
from wc.mapreduce.app import AppError, load
from wc.mapreduce.app_output import STDERR, STDOUT, redirected
from wc.mapreduce.engines import ENGINES
from wc.mapreduce.job import Counters, MapReduceJob
from wc.mapreduce.output import publish, require_available
from wc.mapreduce.readers import READERS, SPLITTABLE
from wc.mapreduce.runs import DamagedRun

#: Without --maps, use one map task per SPLIT_BYTES of input, up to MAX_MAPS tasks.
SPLIT_BYTES, MAX_MAPS = 16 << 20, 1000
#: Maximum number of small files in a map task.
FILES_PER_TASK = 64
EXAMPLE = (
    "python -m wc.mapreduce --app apps/grep.py --arg pattern=whale --input '/data/*.txt' "
    "--output /tmp/whales"
)


class UsageError(Exception):
    """The job cannot be run with the given options."""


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
        "--input", action="append", help="Input files, as a quoted glob. Can be repeated."
    )
    inputs.add_argument(
        "--stdin", action="store_true", help="Read a JSON list of globs from standard input."
    )
    add("--output", required=True, type=os.path.expanduser,
        help="Output directory to create, or a URL such as s3://bucket/words.")  # fmt: skip
    add("--folder", type=absolute,
        help="Directory for intermediate files (default: next to the output).")  # fmt: skip
    add("--arg", action="append", default=[], metavar="KEY=VALUE",
        help="Pass an argument to the app. Can be repeated.")  # fmt: skip
    add("--reader", choices=READERS, default="",
        help="How to divide the input into records (default: set by the app).")  # fmt: skip
    add("--maps", type=_positive, help="Approximate number of map tasks (default: one per 16 MiB).")
    add("--reduces", type=_positive, default=1,
        help="Number of reduce tasks (default: 1). Each task writes one output file.")  # fmt: skip
    add("--engine", choices=ENGINES, default="sequential",
        help="Engine to run the tasks on (default: sequential).")  # fmt: skip
    add("--address", default="",
        help="Address of the Dask scheduler, Spark master or Ray cluster "
        "(default: start one locally).")  # fmt: skip
    add("--skip-bad-records", type=_positive, default=0, metavar="N",
        help="Skip and report up to N bad records per map task.")  # fmt: skip
    add("--keep", type=lambda typed: Path(absolute(typed)), metavar="DIR",
        help="Save human-readable copies of the intermediate files in DIR.")  # fmt: skip
    add("--json", action="store_true", help="Print the result as JSON.")
    return parser


def _positive(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"Expected a positive integer, got {text!r}.")
    return int(text)


def _plan(options: argparse.Namespace) -> MapReduceJob:
    arguments = dict(arg.split("=", 1) if "=" in arg else (arg, "") for arg in options.arg)
    try:
        with tokenize.open(options.app) as file:
            source = file.read()
    except OSError as error:
        raise UsageError(f"Cannot read --app {options.app}: {error.strerror}.") from None
    except (SyntaxError, UnicodeDecodeError) as error:
        raise UsageError(
            f"Cannot decode --app {options.app}: {error}. Save the file as UTF-8."
        ) from None
    reader = load(options.app, source, arguments, options.reader).reader
    try:
        globs = patterns(json.load(sys.stdin) if options.stdin else options.input)
    except ValueError as error:
        raise UsageError(f"--input {error}") from None
    files = expand_all(globs, "whitespace")
    if reader not in SPLITTABLE:
        files = [file._replace(whole=True) for file in files]
    size = sum(file.size for file in files)
    maps = options.maps or min(MAX_MAPS, size // SPLIT_BYTES + 1)
    # Use the same split size as the MIT course: input size / M + 1.
    manifest = Manifest(
        size // maps + 1, group_small_files(files, FILES_PER_TASK, size // maps + 1)
    )
    splits = {str(seq - 1): split for seq, split in manifest.splits(1, manifest.total)}
    output = Path(options.output).absolute()
    parent = options.folder or (gettempdir() if storage.is_url(options.output) else output.parent)
    folder = Path(parent).resolve() / f".{output.name}.{os.getpid()}"
    return MapReduceJob(
        options.app, source, arguments, reader, splits, options.reduces, folder,
        options.skip_bad_records,
    )  # fmt: skip


def _progress(phase: str, answers: Iterator[Counters], total: int) -> Counters:
    """Add up the task counters as they arrive, showing progress if stderr is a terminal."""
    counted: Counters = Counter()
    for number, answer in enumerate(answers, 1):
        counted.update(answer)
        if sys.stderr.isatty():
            end = "\n" if number == total else ""
            print(f"\r{phase} {number}/{total}", end=end, file=sys.stderr, flush=True)
    return counted


def run(options: argparse.Namespace) -> dict[str, Any]:
    """Run a job and return its statistics (see wc/mapreduce/summary.py).

    May raise AppError, InputError, BadInput, DamagedRun, UsageError or OSError.
    """
    require_available(options.output)
    if options.keep:
        options.keep.mkdir(parents=True, exist_ok=True)
    began, job = time.monotonic(), _plan(options)
    try:
        job.make_folder()
        with ENGINES[options.engine](options.address) as engine:
            counted = _progress("map", engine(job.map, list(job.splits)), len(job.splits))
            if options.keep:
                mit_lab_files.write_intermediate(job, options.keep)
            counted += _progress("reduce", engine(job.reduce, range(job.reduces)), job.reduces)
        if options.keep:
            mit_lab_files.write_results(job, options.keep)
        notes = job.notes()
        try:
            publish(job.output, options.output)
        except OSError as error:
            rescued = job.output.rename(f"{job.folder}-output")
            raise UsageError(
                f"Cannot write to --output {options.output}: {error}\n"
                f"The complete output was saved in {rescued}."
            ) from error
    finally:
        shutil.rmtree(job.folder, ignore_errors=True)
    return {
        "output": options.output,
        "maps": len(job.splits),
        "reduces": job.reduces,
        "seconds": round(time.monotonic() - began, 3),
        **summary.figures(counted, notes),
    }


def main(words: list[str] | None = None, out: Callable[..., None] = print) -> int:
    options = _parser().parse_args(words)
    descriptors = [STDOUT] if options.json else []  # Keep the app's output out of the JSON.
    try:
        with redirected(STDERR, *descriptors):
            figures = run(options)
    except ModuleNotFoundError as error:
        reason = (
            f"--engine {options.engine} requires {error.name}, which is not installed. "
            "Run `pip install '/path/to/faultline[engines]'` to install it."
        )
        code = 2
    except (UsageError, InputError, OSError) as error:
        reason, code = str(error), 2
    except (AppError, BadInput, DamagedRun) as error:
        reason, code = str(error), 1
    except KeyboardInterrupt:
        reason, code = "The job was interrupted. No output was written.", 130
    else:
        for line in summary.warnings(figures):
            print(line, file=sys.stderr)
        out(json.dumps(figures) if options.json else summary.line(figures))
        return 0
    if options.json:
        out(json.dumps({"error": {"kind": "map-reduce", "message": reason}}))
    print(reason, file=sys.stderr)
    return code


if __name__ == "__main__":
    sys.exit(main())
