"""Manage jobs on this host. Each command prints one or more JSON objects to standard output.

`fab` runs these commands as the worker user, but you can also run them by hand. The exit code is 0
on success, 1 if the request was rejected and 2 for a usage error.
"""

from __future__ import annotations

import argparse
import errno
import importlib
import json
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from wc.core import config, hold_points

#: Commands that need neither Redis nor its client.
FILE_COMMANDS = (
    *("plan", "planning", "prepare", "activate", "files", "revise", "watch"),
    *("check-folder", "end-stream", "sample", "work", "allow-adoption", "findings"),
)
#: Commands for map-reduce jobs. All except expect-output read the task options (wc/jobs/tasks.py)
#: from standard input.
TASK_COMMANDS = {
    "open-tasks": "Check the output and create the directory for intermediate files.",
    "begin-tasks": "Load an app and create the directory for its intermediate files.",
    "end-tasks": "Publish the output if requested, and print task statistics.",
    "clear-tasks": "Remove the intermediate files.",
    "expect-output": "Rerun all tasks in one process and print the SHA-256 of the output.",
    "digests": "Print the SHA-256 of each output part.",
}
#: Commands for a map-reduce job's app. All except platform read the task options too.
APP_COMMANDS = {
    "platform": "Print this host's Python version and architecture.",
    "install-app": "Unpack an app's uploaded files and install its packages.",
    "check-app": "Load an app and print which reader it uses.",
    "save-app": "Keep an app's uploaded files and packages for `expect-output`.",
}
#: Other commands whose only options are --config and --job.
SIMPLE_COMMANDS = {
    "planning": "Print how many files the `plan` command has scanned so far.",
    "allow-adoption": (
        "Let this host take over other hosts' splits in jobs that use manual repair. "
        "Reads {job: origins} from stdin."
    ),
    "work": "Print how much of a job each worker on this host has counted.",
    "findings": "Print which rows were skipped in this host's files.",
    "checkpoint": "Save a Redis checkpoint on this host now.",
    "jobs": "List each job's file count, word count, memory use and outcome.",
    "names": "List the names of all jobs, including deleted jobs.",
    "delete": "Delete jobs on this host. Reads {name: origins} from stdin.",
    "watch": "Print a job's progress as JSON lines until it finishes on this host.",
}


@cache
def parser() -> argparse.ArgumentParser:  # noqa: PLR0915
    parser = argparse.ArgumentParser(
        prog="python -m wc",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="example: python -m wc top --config etc/wc.json --limit 20",
    )
    commands = parser.add_subparsers(required=True, metavar="COMMAND")

    def command(name: str, text: str) -> argparse.ArgumentParser:
        sub = commands.add_parser(name, help=text, description=text)
        sub.add_argument("--config", type=Path, required=True, help="Path to the host's wc.json.")
        sub.set_defaults(command=name)
        return sub

    plan = command("plan", "Expand input globs and check the matching files.")
    plan.add_argument(
        "--input",
        required=True,
        help="Newline-separated globs. Use '-' to read this value from stdin, encoded as JSON.",
    )
    for option, default, text in (
        ("--tokenizer", "whitespace", "How to split text into words"),
        ("--errors", "strict", "How to handle invalid bytes"),
        ("--encoding", "utf-8", "Encoding of files without a byte order mark"),
        ("--column", "text", "CSV column to count"),
    ):
        plan.add_argument(option, default=default, help=f"{text} (default: %(default)s).")
    plan.add_argument("--records", type=int, default=0, help="Number of CSV records per batch.")
    plan.add_argument("--none-ok", action="store_true", help="Allow globs that match no files.")
    command("check-folder", "Check that a stream can watch a directory.").add_argument(
        "--folder", required=True, help="Absolute path to the directory."
    )
    command("sample", "Write the sample files and print a glob that matches them.").add_argument(
        "--files", type=int, default=1, help="Number of files to write."
    )
    prepare = command("prepare", "Store a job on this host. Reads {spec, files} from stdin.")
    prepare.add_argument("--activate", action="store_true", help="Also start the job.")
    for name, text in (
        ("job", "Print a job's specification."),
        ("activate", "Start a prepared job or revision."),
        ("end-stream", "Stop sending input to a stream."),
        ("files", "List the input files assigned to this host."),
        ("revise", "Prepare a revision. Reads {revision, retracted, files} from stdin."),
        ("lacking", "List splits that cannot be retracted. Reads {origin: [seq]} from stdin."),
        ("retry-dead", "Retry this host's failed splits."),
        ("state", "Print the status of this host's replica and of a job."),
        ("top", "Print a job's most frequent words."),
        ("snapshot", "Print which splits this replica has, and its most frequent words."),
        ("windows", "Print the most frequent words in each window of a stream."),
        ("dropped", "List the inputs that a stream has dropped on this host."),
        ("count", "Print the counts of specific words. Reads a JSON list of words from stdin."),
        ("recount", "Recount a host's input files and write the result to a file."),
        ("compare", "Compare this replica with the expected counts, word by word."),
    ):
        sub = command(name, text)
        needs_name = name in ("activate", "end-stream", "files", "revise", "lacking", "dropped")
        job_help = "Job name." if needs_name else "Job name (default: the latest job)."
        sub.add_argument("--job", default="", help=job_help)
        if name in ("top", "compare", "snapshot"):
            sub.add_argument("--limit", type=int, default=10)
        if name == "recount":
            sub.add_argument("--out", required=True, help="JSON file to write.")
            sub.add_argument("--origin", default="", help="Count another host's files instead.")
            sub.add_argument(
                "--sum",
                nargs="+",
                help="Count the words in these hosts' files, and write the totals as JSON lines.",
            )
        if name == "activate":
            sub.add_argument("--revision", type=int, help="Revision to activate.")
            sub.add_argument(
                "--created", type=float, help="Fail unless the job was created at this Unix time."
            )
        if name == "files":
            sub.add_argument(
                "--input", default="", help="List only files that match these globs, one per line."
            )
            sub.add_argument(
                "--stdin", action="store_true", help="Read the globs from stdin as a JSON string."
            )
        if name == "top":
            sub.add_argument(
                "--groups",
                action="store_true",
                help="Print a header, and then one line per group of words that share a count.",
            )
            sub.add_argument("--repair", action="store_true", help="Run read repair first.")
        if name == "compare":
            sub.add_argument("--expected", required=True, help="JSON file of expected counts.")
            sub.add_argument("--table", action="store_true", help="Read the file as JSON lines.")
    repair = command("repair", "Run read repair to copy missing splits between replicas.")
    repair.add_argument("--job", default="", help="Job name (default: all jobs).")
    repair.add_argument("--source", action="append", help="Copy from this replica (repeatable).")
    repair.add_argument("--target", action="append", help="Copy to this replica (repeatable).")
    repair.add_argument("--check", action="store_true", help="Compare without copying.")
    save = command("export", "Write this replica's state to a file.")
    save.add_argument("--out", required=True, help="Output file. It is written atomically.")
    merge = command("import", "Merge an exported state file into one or more replicas.")
    merge.add_argument("--file", required=True, help="State file written by `export`.")
    merge.add_argument("--target", action="append", help="Merge into this replica (repeatable).")
    for sub in (save, merge):
        sub.add_argument("--job", default="", help="Job name (default: all jobs).")
    progress = command("progress", "Print how many of another host's splits have been counted.")
    progress.add_argument("--job", required=True, help="Job name.")
    progress.add_argument("--origin", required=True, help="The host that queues the splits.")
    for name, text in (SIMPLE_COMMANDS | TASK_COMMANDS | APP_COMMANDS).items():
        command(name, text)
    for name in ("watch", "work", "findings", "expect-output"):
        commands.choices[name].add_argument("--job", required=True, help="Job name.")
    commands.choices["platform"].add_argument(
        "--tasks", action="store_true", help="Also print the newest version of map-reduce jobs."
    )
    return parser


def main(argv: list[str] | None = None) -> int:
    options = parser().parse_args(argv)
    kind = "file" if options.command in FILE_COMMANDS else "replica"
    kind = "task" if options.command in TASK_COMMANDS else kind
    kind = "app" if options.command in APP_COMMANDS else kind
    answers = importlib.import_module(f"wc.cli.{kind}_commands")
    try:
        host = config.load(options.config)
        hold_points.enable(host.jobs)
        answer = answers.ANSWERS[options.command](host, options)
        for line in answer if isinstance(answer, Iterator) else [answer]:
            print(json.dumps(line), flush=True)
    except (config.ConfigError, *answers.EXPECTED_ERRORS) as error:
        print(error, file=sys.stderr)
        return 1
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        print(f"{error.strerror}. Free up disk space on this host and try again.", file=sys.stderr)
        return 1
    return 0
