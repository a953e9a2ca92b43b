"""The `python -m wc` commands for map-reduce jobs."""

from __future__ import annotations

import argparse
import os
import shutil
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from wc.backends.api import Unavailable
from wc.backends.replica_set import ReplicaSet
from wc.cli.app_commands import TaskRequest, check, read_request, saved_app
from wc.cli.file_commands import Answer
from wc.cli.top import top
from wc.core.config import Config
from wc.inputs.expand import InputError
from wc.inputs.split_reader import BadInput
from wc.jobs.shipment import Shipment
from wc.mapreduce import chaining, contents, output, summary
from wc.mapreduce.app_output import discard_output
from wc.mapreduce.errors import AppError
from wc.mapreduce.job import Counters
from wc.mapreduce.on_cluster import find_spec, job_of, splits_of

#: Expected errors, which are printed without a traceback.
EXPECTED_ERRORS = (AppError, BadInput, InputError, OSError, ValueError, LookupError, Unavailable)


def _open(_: Config, __: argparse.Namespace) -> Answer:
    """Prepare a job's directory, and replace any earlier output among its inputs with a glob."""
    request = read_request()
    return {"inputs": chaining.resolve(request.inputs), **_make_folder(request)}


def _begin(_: Config, __: argparse.Namespace) -> Answer:
    """Check the app and prepare its directory in one step, as older controllers expect."""
    request = read_request()
    return {**check(request.tasks), **_make_folder(request)}


def _make_folder(request: TaskRequest) -> Answer:
    """Create the directory for intermediate files. "known" is true if it already existed."""
    job = job_of(request.tasks, {})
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
    if request.tasks.shipped:
        request.tasks.uploads.mkdir(0o700, exist_ok=True)  # the originals may be private
    return {"known": existed}


def _end(cfg: Config, _: argparse.Namespace) -> Answer:
    request = read_request()
    tasks, replicas = request.tasks, ReplicaSet.for_command(cfg)
    job, counted = job_of(tasks, {}), Counters()
    for name in (tasks.maps, request.job):
        counted.update(_counters(replicas, name))
    figures = summary.figures(counted, job.notes())
    if request.publishes:
        if tasks.version >= 3:
            contents.record(job.output, escapes=request.escapes)
        output.publish(job.output, tasks.output)
    maps = len(splits_of(tasks.maps, replicas))
    return {**figures, "maps": maps}


def _counters(replicas: ReplicaSet, name: str) -> Counters:
    """Add up the counters from all of a job's tasks."""
    replica, spec = find_spec(name, replicas)
    return Counter(dict(top(replicas.by_name[replica].job(name), spec, 0)["words"]))


def _clear(_: Config, __: argparse.Namespace) -> Answer:
    read_request().tasks.remove_files()
    return {}


def _expect(cfg: Config, options: argparse.Namespace) -> Iterator[Answer]:
    """Rerun all tasks serially, yielding progress updates and then the output digests."""
    replicas = ReplicaSet.for_command(cfg)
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
        if tasks.shipped:
            _restore(saved_app(cfg, options.job), Shipment(tasks.uploads))
        job, total = job_of(tasks, splits), len(splits) + tasks.reduces
        job.make_folder()
        work: list[tuple[Callable[[Any], object], str | int]] = [(job.map, name) for name in splits]
        work += [(job.reduce, number) for number in range(tasks.reduces)]
        for done, (run, task) in enumerate(work):
            yield {"done": done, "of": total}
            with discard_output():
                run(task)
        yield {"digests": output.digests(str(job.output))}
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _restore(saved: Shipment, target: Shipment) -> None:
    if not saved.path.is_dir():
        raise LookupError("This host has no copy of the app's files, so it cannot rerun the job.")
    saved.copy_to(target)
    target.install()


def _digests(_: Config, __: argparse.Namespace) -> Answer:
    return output.digests(read_request().tasks.output)


ANSWERS: dict[str, Callable[[Config, argparse.Namespace], Answer | Iterator[Answer]]] = {
    "open-tasks": _open,
    "begin-tasks": _begin,
    "end-tasks": _end,
    "clear-tasks": _clear,
    "expect-output": _expect,
    "digests": _digests,
}
