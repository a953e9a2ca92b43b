"""The commands of a host: they print one JSON object, or a stream of them, on standard output.

`fab` runs these commands on hosts, as the workers' user; a person may run them there too. Exit
codes: 0 done, 1 the request was refused (the message says why), 2 wrong usage.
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

from wc.core import config

#: Commands that need neither Redis nor its client.
OF_FILES = (
    *("plan", "planning", "prepare", "activate", "files", "revise", "watch"),
    *("check-folder", "end-stream", "sample", "work", "allow-adoption"),
)
#: Commands for map-reduce jobs. All but expect-output read the tasks (wc/jobs/tasks.py) from
#: standard input.
OF_TASKS = {
    "begin-tasks": "load an app and create the intermediate folder",
    "end-tasks": "publish the output if hosts have to, and print task statistics",
    "clear-tasks": "remove the intermediate folder",
    "expect-output": "rerun all tasks in one process; print progress and the output's SHA-256",
    "digests": "print the SHA-256 of each output part",
}
#: Other commands with no options but --config and --job.
PLAIN = {
    "planning": "print the progress of a running plan, in files",
    "allow-adoption": "let jobs with manual repair adopt: {job: origins} on standard input",
    "work": "print what each worker of this host has counted of a job",
    "checkpoint": "save a checkpoint of this host's Redis now",
    "jobs": "list all jobs with files, words, memory and outcome",
    "names": "list the names of all jobs, and of deleted ones",
    "delete": "delete jobs on this host: {name: origins} on standard input",
    "watch": "print a job's progress as JSON lines until it has ended here",
}


@cache
def parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m wc",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="example: python -m wc top --config etc/wc.json --limit 20",
    )
    commands = parser.add_subparsers(required=True, metavar="COMMAND")

    def command(name: str, text: str) -> argparse.ArgumentParser:
        sub = commands.add_parser(name, help=text, description=text)
        sub.add_argument("--config", type=Path, required=True, help="the host's wc.json")
        sub.set_defaults(command=name)
        return sub

    plan = command("plan", "expand and check an input glob")
    plan.add_argument(
        "--input",
        required=True,
        help="globs, one per line; - reads them from standard input, as JSON",
    )
    for option, default in (("--tokenizer", "whitespace"), ("--errors", "strict")):
        plan.add_argument(option, default=default, help="as in the job (default: %(default)s)")
    plan.add_argument("--records", type=int, default=0, help="records per batch of a CSV file")
    plan.add_argument("--none-ok", action="store_true", help="accept a glob without matches")
    command("check-folder", "check that a stream can watch a folder").add_argument(
        "--folder", required=True, help="absolute path"
    )
    command("sample", "write the sample text, and print its glob").add_argument(
        "--files", type=int, default=1, help="number of files"
    )
    prepare = command("prepare", "store a job on this host: {spec, files} on standard input")
    prepare.add_argument("--activate", action="store_true", help="also start it")
    for name, text in (
        ("job", "print a job's specification"),
        ("activate", "start a prepared job, or a prepared revision of its files"),
        ("end-stream", "inject no more inputs of a stream"),
        ("files", "list the files of a job that this origin counts"),
        ("revise", "prepare new files: {revision, retracted, files} on standard input"),
        ("lacking", "list splits that cannot be retracted: {origin: [seq]} on standard input"),
        ("retry-dead", "retry this origin's dead splits"),
        ("state", "print the status of this replica and of a job"),
        ("top", "print a job's most frequent words"),
        ("snapshot", "print the applied splits and the most frequent words of this replica"),
        ("windows", "print the most frequent words of each window of a stream"),
        ("dropped", "list the inputs of this origin that a stream has dropped"),
        ("count", "print the counts of words: a JSON list of them on standard input"),
        ("recount", "count an origin's inputs again, into a file"),
        ("compare", "compare this replica with expected counts, word by word"),
    ):
        sub = command(name, text)
        sub.add_argument("--job", default="", help="the job's name (default: the latest)")
        if name in ("top", "compare", "snapshot"):
            sub.add_argument("--limit", type=int, default=10)
        if name == "recount":
            sub.add_argument("--out", required=True, help="output file (JSON)")
            sub.add_argument("--origin", default="", help="count the files of another origin")
            sub.add_argument("--sum", nargs="+", help="count these origins, into lines of JSON")
        if name == "activate":
            sub.add_argument("--revision", type=int, help="start this revision of the files")
            sub.add_argument("--created", type=float, help="required creation time (Unix)")
        if name == "files":
            sub.add_argument(
                "--input", default="", help="only files that match these globs, one per line"
            )
            sub.add_argument("--stdin", action="store_true", help="read --input there, as JSON")
        if name == "top":
            sub.add_argument("--repair", action="store_true", help="run read repair first")
        if name == "compare":
            sub.add_argument("--expected", required=True, help="file of expected counts (JSON)")
            sub.add_argument("--table", action="store_true", help="it has lines of JSON")
    repair = command("repair", "run read repair: copy deltas to replicas that lack them")
    repair.add_argument("--job", default="", help="the job's name (default: all jobs)")
    repair.add_argument("--source", action="append", help="copy from this replica (repeatable)")
    repair.add_argument("--target", action="append", help="copy to this replica (repeatable)")
    repair.add_argument("--check", action="store_true", help="compare only")
    save = command("export", "write the state of this replica to a file")
    save.add_argument("--out", required=True, help="output file, created only when complete")
    merge = command("import", "merge an exported state file into replicas")
    merge.add_argument("--file", required=True, help="state file written by export")
    merge.add_argument("--target", action="append", help="merge into this replica (repeatable)")
    for sub in (save, merge):
        sub.add_argument("--job", default="", help="the job's name (default: all jobs)")
    for name, text in (PLAIN | OF_TASKS).items():
        command(name, text)
    for name in ("watch", "work", "expect-output"):
        commands.choices[name].add_argument("--job", required=True, help="the job's name")
    return parser


def main(argv: list[str] | None = None) -> int:
    options = parser().parse_args(argv)
    kind = "file" if options.command in OF_FILES else "replica"
    kind = "task" if options.command in OF_TASKS else kind
    answers = importlib.import_module(f"wc.cli.{kind}_commands")
    try:
        answer = answers.ANSWERS[options.command](config.load(options.config), options)
        for line in answer if isinstance(answer, Iterator) else [answer]:
            print(json.dumps(line), flush=True)
    except (config.ConfigError, *answers.REFUSALS) as error:
        print(error, file=sys.stderr)
        return 1
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        print(f"{error.strerror}: make room on its disk, and repeat the command", file=sys.stderr)
        return 1
    return 0
