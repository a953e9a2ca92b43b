"""The `python -m wc` commands that install and check a map-reduce app."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable

import msgspec

from wc.cli.file_commands import Answer
from wc.core.config import Config
from wc.jobs.manifests.manifest import InputFile
from wc.jobs.shipment import Shipment
from wc.jobs.tasks import VERSION, Tasks
from wc.mapreduce import combiner_check
from wc.mapreduce.app_output import discard_output
from wc.mapreduce.errors import AppError
from wc.mapreduce.on_cluster import job_of
from wc.mapreduce.readers import SPLITTABLE

#: Expected errors, which are printed without a traceback.
EXPECTED_ERRORS = (AppError, OSError, ValueError)


class TaskRequest(msgspec.Struct):
    """The request that map-reduce commands read from standard input.

    ``publishes`` is True if the output is published by a host rather than by the controller.
    ``job`` is the name of the job that runs the reduce tasks. ``inputs`` are the --input globs.
    ``files`` are input files on which to check the combine function. ``escapes`` is the app's
    `escape` setting.
    """

    tasks: Tasks
    publishes: bool
    job: str = ""
    inputs: list[str] = []
    files: list[InputFile] = []
    escapes: bool = True


def read_request() -> TaskRequest:
    return msgspec.json.decode(sys.stdin.read(), type=TaskRequest)


def check(tasks: Tasks) -> Answer:
    """Load the app and say which reader it uses. Raises AppError if it cannot run on this host."""
    if tasks.shipped and not tasks.uploads.is_dir():
        raise AppError(
            f"This host cannot see the app's files in {tasks.folder}. Use --folder to choose a "
            "directory that all hosts share."
        )
    with discard_output():
        app = job_of(tasks, {}).app
    settings = {"reader": app.reader, "combines": app.combines, "escapes": app.escapes}
    return {**settings, "splittable": app.reader in SPLITTABLE}


def saved_app(cfg: Config, job: str) -> Shipment:
    """Return this host's copy of a job's uploads, which is deleted along with the job."""
    return Shipment(cfg.jobs / job / "app")


def _platform(_: Config, options: argparse.Namespace) -> Answer:
    answer = {"python": sys.version_info[:3], "machine": os.uname().machine}
    return {**answer, "tasks": VERSION} if options.tasks else answer


def _install(_: Config, __: argparse.Namespace) -> Answer:
    shipment = Shipment(read_request().tasks.uploads)
    shipment.install()
    shipment.sync()
    return {}


def _check(_: Config, __: argparse.Namespace) -> Answer:
    request = read_request()
    if not request.files:
        return check(request.tasks)
    job = job_of(request.tasks, combiner_check.sample(request.files, request.tasks.reader))
    try:
        return {"warnings": job.check_combiner()}
    except AppError as error:
        return {"error": str(error)}


def _save(cfg: Config, _: argparse.Namespace) -> Answer:
    request = read_request()
    Shipment(request.tasks.uploads).copy_to(saved_app(cfg, request.job))
    return {}


ANSWERS: dict[str, Callable[[Config, argparse.Namespace], Answer]] = {
    "platform": _platform,
    "install-app": _install,
    "check-app": _check,
    "save-app": _save,
}
