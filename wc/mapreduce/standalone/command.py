"""The options, messages and exit codes of `python -m wc.mapreduce`."""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Callable
from pathlib import Path

from wc.core.files.user_paths import absolute
from wc.inputs.expand import InputError
from wc.inputs.split_reader import BadInput
from wc.mapreduce import summary
from wc.mapreduce.app_output import STDERR, STDOUT, redirected
from wc.mapreduce.engines import ENGINES
from wc.mapreduce.errors import AppError, UsageError
from wc.mapreduce.readers import READERS
from wc.mapreduce.runs import DamagedRun
from wc.mapreduce.standalone.running import run

EXAMPLE = (
    "python -m wc.mapreduce --app apps/grep.py --arg pattern=whale --input '/data/*.txt' "
    "--output /tmp/whales"
)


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
    add("--packages", type=absolute, metavar="DIR",
        help="Directory in which the app's pip packages are installed.")  # fmt: skip
    add("--encoding", default="", metavar="NAME",
        help="Encoding of files without a byte order mark (default: utf-8).")  # fmt: skip
    add("--encoding-errors", choices=("strict", "replace"), default="strict",
        help="Fail on invalid bytes (the default), or replace them with U+FFFD.")  # fmt: skip
    add("--json", action="store_true", help="Print the result as JSON.")
    return parser


def _positive(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"Expected a positive integer, got {text!r}.")
    return int(text)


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
        for line in figures["warnings"]:
            print(line, file=sys.stderr)
        out(json.dumps(figures) if options.json else summary.line(figures))
        return 0
    if options.json:
        out(json.dumps({"error": {"kind": "map-reduce", "message": reason}}))
    print(reason, file=sys.stderr)
    return code
