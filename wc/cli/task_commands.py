"""The `python -m wc` commands for map-reduce jobs."""

from __future__ import annotations

import argparse
import os
import shutil
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from wc.backends.api import Unavailable
from wc.backends.replica_set import ReplicaSet
from wc.cli.file_commands import Answer
from wc.cli.top import top
from wc.core.config import Config
from wc.core.messages import sentence
from wc.inputs.split_reader import BadInput
from wc.jobs.tasks import Tasks
from wc.mapreduce import output, summary
from wc.mapreduce.app import AppError
from wc.mapreduce.app_output import STDERR, STDOUT, redirected
from wc.mapreduce.job import Counters
from wc.mapreduce.on_cluster import find_spec, job_of, splits_of
from wc.mapreduce.readers import SPLITTABLE

#: Expected errors, which are printed without a traceback.
EXPECTED_ERRORS = (AppError, BadInput, OSError, ValueError, LookupError, Unavailable)


class OutputRequest(msgspec.Struct):
    """The request that map-reduce commands read from standard input.

    ``publishes`` is True if the output is published by a host rather than by the controller.
    ``job`` is the name of the job that runs the reduce tasks.
    """

    tasks: Tasks
    publishes: bool
    job: str = ""


def _request() -> OutputRequest:
    return msgspec.json.decode(sys.stdin.read(), type=OutputRequest)


@contextmanager
def _discard_output() -> Iterator[None]:
    """Discard the app's output, because standard output is reserved for the JSON response."""
    with open(os.devnull, "w") as null, redirected(null.fileno(), STDOUT, STDERR):
        yield


def _begin(_: Config, __: argparse.Namespace) -> Answer:
    """Load the map-reduce app and create the directory for intermediate files.

    The response says which input reader the app uses. Its "known" field is true if the directory
    already existed.
    """
    request = _request()
    job = job_of(request.tasks, {})
    try:
        with _discard_output():
            reader = job.app.reader
    except AppError as error:
        if isinstance(error.__cause__, ImportError):
            raise AppError(
                f"{sentence(error)} If the app needs packages that are not installed on the "
                "hosts, use a different --engine."
            ) from None
        raise
    if request.publishes:
        output.require_available(request.tasks.output)
    existed = job.folder.exists()
    if not existed:
        job.make_folder()
    elif not (job.folder / "notes").is_dir():  # cleanup would delete an unrelated directory
        raise FileExistsError(
            f"{job.folder} already exists and is not a job directory. "
            "Choose a different --name or --folder."
        )
    return {"reader": reader, "splittable": reader in SPLITTABLE, "known": existed}


def _end(cfg: Config, _: argparse.Namespace) -> Answer:
    request = _request()
    tasks, replicas = request.tasks, ReplicaSet(cfg, "driver")
    job, counted = job_of(tasks, {}), Counters()
    for name in (tasks.maps, request.job):
        counted.update(_counters(replicas, name))
    figures = summary.figures(counted, job.notes())
    if request.publishes:
        output.publish(job.output, tasks.output)
    maps = len(splits_of(tasks.maps, replicas))
    return {**figures, "maps": maps, "warnings": list(summary.warnings(figures))}


def _counters(replicas: ReplicaSet, name: str) -> Counters:
    """Add up the counters from all of a job's tasks."""
    replica, spec = find_spec(name, replicas)
    return Counter(dict(top(replicas.by_name[replica].job(name), spec, 0)["words"]))


def _clear(_: Config, __: argparse.Namespace) -> Answer:
    _request().tasks.remove_files()
    return {}


def _expect(cfg: Config, options: argparse.Namespace) -> Iterator[Answer]:
    """Rerun all tasks serially, yielding progress updates and then the output digests."""
    replicas = ReplicaSet(cfg, "driver")
    tasks = find_spec(options.job, replicas)[1].tasks
    if tasks is None or tasks.kind == "map":
        raise LookupError(f"Job {options.job} has no reduce tasks.")
    splits = splits_of(tasks.maps, replicas)
    parent = cfg.jobs / options.job
    for leftover in parent.glob("verify-*"):  # left behind by killed processes
        if not Path(f"/proc/{leftover.name.partition('-')[2]}").exists():
            shutil.rmtree(leftover, ignore_errors=True)
    folder = parent / f"verify-{os.getpid()}"
    try:
        tasks = msgspec.structs.replace(tasks, folder=str(folder))
        job, total = job_of(tasks, splits), len(splits) + tasks.reduces
        job.make_folder()
        work: list[tuple[Callable[[Any], object], str | int]] = [(job.map, name) for name in splits]
        work += [(job.reduce, number) for number in range(tasks.reduces)]
        for done, (run, task) in enumerate(work):
            yield {"done": done, "of": total}
            with _discard_output():
                run(task)
        yield {"digests": output.digests(str(job.output))}
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _digests(_: Config, __: argparse.Namespace) -> Answer:
    return output.digests(_request().tasks.output)


ANSWERS: dict[str, Callable[[Config, argparse.Namespace], Answer | Iterator[Answer]]] = {
    "begin-tasks": _begin,
    "end-tasks": _end,
    "clear-tasks": _clear,
    "expect-output": _expect,
    "digests": _digests,
}
