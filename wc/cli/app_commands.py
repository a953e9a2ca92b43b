"""The `python -m wc` commands that install and check a map-reduce app."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import msgspec

from wc.cli.file_commands import Answer
from wc.core.config import Config
from wc.jobs.shipment import Shipment
from wc.jobs.tasks import Tasks
from wc.mapreduce.app_output import STDERR, STDOUT, redirected
from wc.mapreduce.errors import AppError
from wc.mapreduce.on_cluster import job_of
from wc.mapreduce.readers import SPLITTABLE

#: Expected errors, which are printed without a traceback.
EXPECTED_ERRORS = (AppError, OSError, ValueError)


class TaskRequest(msgspec.Struct):
    """The request that map-reduce commands read from standard input.

    ``publishes`` is True if the output is published by a host rather than by the controller.
    ``job`` is the name of the job that runs the reduce tasks. ``inputs`` are the --input globs.
    """

    tasks: Tasks
    publishes: bool
    job: str = ""
    inputs: list[str] = []


def read_request() -> TaskRequest:
    return msgspec.json.decode(sys.stdin.read(), type=TaskRequest)


@contextmanager
def discard_output() -> Iterator[None]:
    """Discard the app's output, because standard output is reserved for the JSON response."""
    with open(os.devnull, "w") as null, redirected(null.fileno(), STDOUT, STDERR):
        yield


def check(tasks: Tasks) -> Answer:
    """Load the app and say which reader it uses. Raises AppError if it cannot run on this host."""
    if tasks.shipped and not tasks.uploads.is_dir():
        raise AppError(
            f"This host cannot see the app's files in {tasks.folder}. Use --folder to choose a "
            "directory that all hosts share."
        )
    with discard_output():
        reader = job_of(tasks, {}).app.reader
    return {"reader": reader, "splittable": reader in SPLITTABLE}


def saved_app(cfg: Config, job: str) -> Shipment:
    """Return this host's copy of a job's uploads, which is deleted along with the job."""
    return Shipment(cfg.jobs / job / "app")


def _platform(_: Config, __: argparse.Namespace) -> Answer:
    return {"python": sys.version_info[:3], "machine": os.uname().machine}


def _install(_: Config, __: argparse.Namespace) -> Answer:
    shipment = Shipment(read_request().tasks.uploads)
    shipment.install()
    shipment.sync()
    return {}


def _check(_: Config, __: argparse.Namespace) -> Answer:
    return check(read_request().tasks)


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
