"""Run a map-reduce app with a local engine. See mapreduce/ for the cluster's workers."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from typing import Any, TypedDict

from faultline.cluster.jobs.option_values import parse_options
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener, Result
from provision.software.cache import DATA, PACKAGES
from wc import errors
from wc.jobs.job_options import MAP_REDUCE_OPTIONS
from wc.mapreduce.apps.app_environment import missing_packages
from wc.mapreduce.apps.app_source import AppSource
from wc.requests.word_count_request import fits_argument, option_name


class MapReduceResult(TypedDict, total=False):
    """The result of a map-reduce job."""

    #: The name of the job. Only present if it ran on the cluster's workers.
    job: str
    #: The directory or URL of the output.
    output: str
    #: The number of map tasks.
    maps: int
    #: The number of reduce tasks.
    reduces: int
    #: How long the job took, in seconds.
    seconds: float
    #: The number of lines that were written.
    lines: int
    #: The number of input records that were read.
    records: int
    #: The number of bytes that passed from the map tasks to the reduce tasks.
    shuffled: int
    #: The error message for each bad record that was skipped.
    skipped: list[str]
    #: The slowest reduce task, as `[name, seconds, median seconds of all reduce tasks]`, or None if
    #: no reduce task was timed.
    slowest: tuple[str, float, float] | None
    #: The tasks that ran twice and produced different results.
    differ: list[str]
    #: The tasks that ran again because their output was missing or corrupt.
    again: list[str]
    #: Messages about skipped records, slow or nondeterministic tasks, the options and the app.
    warnings: list[str]
    #: The `kind` and `message` of the error if the job failed. There are then no other keys.
    error: dict[str, str]


Output = MapReduceResult  # the name in earlier releases


def app_file(typed: str) -> str:
    """Resolve --app, which is either a file or the name of a bundled app.

    Raises UsageError if there is no such file or app.
    """
    bundled = {path.stem: str(path) for path in sorted((DATA / "apps").glob("*.py"))}
    if os.path.exists(typed):
        return typed
    if typed not in bundled:
        raise UsageError(
            f"--app {typed} is neither a file nor a bundled app. The bundled apps are "
            f"{format_list(bundled)}."
        )
    return bundled[typed]


def on_this_machine(options: Mapping[str, Any], listener: Listener) -> Result[MapReduceResult]:
    """Run an app locally with `python -m wc.mapreduce`.

    This needs a subprocess, because an app has its own hash seed, directory and imports.
    """
    # The subprocess validates the options, but it does not understand units such as 10m.
    parsed = {name: options.get(name) for name in ("encoding", *MAP_REDUCE_OPTIONS.extra)}
    options = {**options, **parse_options(MAP_REDUCE_OPTIONS, parsed)}
    options["packages"] = _provide_packages(options["app"], listener)
    words = [] if listener.is_person else ["--json"]
    stdin = None  # inherit the terminal, so that the app can use a debugger
    if not fits_argument("\n".join(options["input"])):
        stdin, options = json.dumps(options["input"]), {**options, "input": None}
        words.append("--stdin")
    for name, value in options.items():
        for item in value if isinstance(value, list) else [value]:
            if item is not None and item is not False:
                words.append(option_name(name) if item is True else f"{option_name(name)}={item}")
    done = subprocess.run(
        [sys.executable, "-P", "-m", "wc.mapreduce", *words],
        input=stdin,
        env=_environment(),
        stdout=None if listener.is_person else subprocess.PIPE,
        stderr=None if listener.out else subprocess.PIPE,
        text=True,
        errors="replace",
        check=False,
    )
    answer: MapReduceResult = json.loads(done.stdout.splitlines()[-1]) if done.stdout else {}
    return Result(answer, failed=(done.stderr or "")[-2000:], passed_on=done.returncode)


def _provide_packages(app: str, listener: Listener) -> str | None:
    """Return a site-packages directory for an app, or None if this Python has all its packages.

    The user's environment is never changed. Raises UsageError if the packages cannot be installed.
    """
    try:
        pip = AppSource.read(app).pip if os.path.isfile(app) else ()  # do not consume a pipe
    except (errors.AppError, errors.CannotRunJob):
        return None  # `python -m wc.mapreduce` reports the error
    if not pip or not (absent := missing_packages(pip)):
        return None
    # These imports are slow, and few apps need them.
    from provision.software.pip_bundles import install_in_cache  # noqa: PLC0415
    from provision.software.wheels import WheelError  # noqa: PLC0415

    try:
        return str(install_in_cache(pip, listener.say))
    except (WheelError, OSError) as error:
        raise UsageError(
            f"{app} needs {format_list(absent)}, which could not be installed on this machine. "
            f"{error}"
        ) from None


def _environment() -> dict[str, str]:
    """Return the environment variables for running an app with this copy of faultline."""
    environment = {**os.environ, "PYTHONHASHSEED": "0"}
    # PYTHONPATH would let a stray random.py in the checkout shadow the standard library, so it is
    # only set if Python does not find this copy anyway.
    probe = [sys.executable, "-P", "-c", "import wc; print(wc.__path__[0], end='')"]
    found = subprocess.run(probe, capture_output=True, check=False).stdout
    if not found or os.path.realpath(found) != bytes(PACKAGES / "wc"):
        paths = (os.environ.get("PYTHONPATH"), str(PACKAGES))
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
    return environment
