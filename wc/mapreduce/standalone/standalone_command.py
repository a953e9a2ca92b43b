"""The options, messages and exit codes of `python -m wc.mapreduce`."""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Callable
from typing import Any

from wc.core.files.user_paths import absolute
from wc.inputs.expand import InputError
from wc.inputs.split_reader import BadInput
from wc.jobs.job_options import MAP_REDUCE_OPTIONS, Option
from wc.mapreduce import job_summary
from wc.mapreduce.apps.app_environment import STDERR, STDOUT, redirected
from wc.mapreduce.engines import ENGINES
from wc.mapreduce.job_errors import AppError, CannotRunJob
from wc.mapreduce.sorted_runs import DamagedRun
from wc.mapreduce.standalone.standalone_job import run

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
            figures = run(options)
    except ModuleNotFoundError as error:
        reason = (
            f"--engine {options.engine} requires {error.name}, which is not installed. "
            "Run `pip install '/path/to/faultline[engines]'` to install it."
        )
        code = 2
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
