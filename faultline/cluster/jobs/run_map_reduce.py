"""Run a map-reduce app with a local engine. See mapreduce/ for the cluster's workers."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from typing import TypedDict

from faultline.cluster.jobs.options.option_values import OptionValues, RawOptions, parse_options
from faultline_common.files.redaction import without_secrets
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener, Result
from provision.software.cache import DATA, PACKAGES
from wc import errors
from wc.jobs.job_options import MAP_REDUCE_OPTIONS
from wc.mapreduce.apps.app_environment import missing_packages
from wc.mapreduce.apps.app_source import AppSource
from wc.requests.word_count_request import option_name

#: How many characters at the end of the subprocess's error output to keep as the error message.
ERROR_CHARACTERS = 2000
#: Linux limits each argument of a command to 128 KiB.
ARGUMENT_BYTES = 130_000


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
    #: Always empty, because a job fails if a task runs twice with different results.
    differ: list[str]
    #: The tasks that ran again because their output was missing or corrupt.
    again: list[str]
    #: Messages about skipped records, slow tasks, the options and the app.
    warnings: list[str]
    #: The `kind` and `message` of the error if the job failed. There are then no other keys.
    error: dict[str, str]


def app_file(app: str) -> str:
    """Resolve --app, which is either a file or the name of a bundled app.

    Raises UsageError if there is no such file or app.
    """
    if os.path.exists(app):
        return app

    bundled = {path.stem: str(path) for path in sorted((DATA / "apps").glob("*.py"))}
    if app not in bundled:
        raise UsageError(
            f"--app {app} is neither a file nor a bundled app. The bundled apps are "
            f"{format_list(bundled)}."
        )
    return bundled[app]


def on_this_machine(options: RawOptions, listener: Listener) -> Result[MapReduceResult]:
    """Run an app locally with `python -m wc.mapreduce`.

    This needs a subprocess, because an app has its own hash seed, directory and imports.
    """
    arguments = _with_units_parsed(options)
    arguments["packages"] = _provide_packages(arguments["app"], listener)

    command = [sys.executable, "-P", "-m", "wc.mapreduce"]
    if not listener.is_person:
        command.append("--json")

    globs = "\n".join(arguments["input"])
    if len(os.fsencode(globs)) <= ARGUMENT_BYTES and without_secrets(globs) == globs:
        stdin = None  # Inherit the terminal, so that the app can use a debugger.
    else:  # A command line has a limited length, and is visible to every user.
        stdin = json.dumps(arguments["input"])
        del arguments["input"]
        command.append("--stdin")

    process = subprocess.run(
        command + _to_arguments(arguments),
        input=stdin,
        env=_environment(),
        stdout=None if listener.is_person else subprocess.PIPE,
        stderr=None if listener.out else subprocess.PIPE,
        text=True,
        errors="replace",
        check=False,
    )
    return _result_of(process)


def _with_units_parsed(options: RawOptions) -> OptionValues:
    """Return a copy of the options in which values such as 10m are converted to plain numbers.

    The subprocess validates the options itself, but it does not understand units. The numbers of
    tasks are checked here too, so that they are refused before any packages are installed.
    """
    names = ("encoding", "maps", "reduces", *MAP_REDUCE_OPTIONS.extra)
    to_parse = {name: options.get(name) for name in names}
    return {**options, **parse_options(MAP_REDUCE_OPTIONS, to_parse)}


def _result_of(process: subprocess.CompletedProcess[str]) -> Result[MapReduceResult]:
    """Build the command's result from the subprocess's exit code and any captured output."""
    answer = MapReduceResult()
    if process.stdout:  # The app may print too, but the last line is the result.
        answer = json.loads(process.stdout.splitlines()[-1])
    error_output = process.stderr or ""
    return Result(answer, failed=error_output[-ERROR_CHARACTERS:], passed_on=process.returncode)


def _to_arguments(options: RawOptions) -> list[str]:
    """Convert options to command-line arguments. An option is repeated for each item of a list."""
    arguments = []
    for name, value in options.items():
        items = value if isinstance(value, list) else [value]
        for item in items:
            if item is None or item is False:  # The option was left out.
                continue
            if item is True:
                arguments.append(option_name(name))
            else:
                arguments.append(f"{option_name(name)}={item}")
    return arguments


def _provide_packages(app: str, listener: Listener) -> str | None:
    """Return a site-packages directory for an app, or None if this Python has all its packages.

    The user's environment is never changed. Raises UsageError if the packages cannot be installed.
    """
    requirements = _requirements(app)
    if not requirements:
        return None
    missing = missing_packages(requirements)
    if not missing:
        return None

    # These imports are slow, and few apps need them.
    from provision.software.pip_bundles import install_in_cache  # noqa: PLC0415
    from provision.software.wheels import WheelError  # noqa: PLC0415

    try:
        return str(install_in_cache(requirements, listener.say))
    except (WheelError, OSError) as error:
        raise UsageError(
            f"{app} needs {format_list(missing)}, which could not be installed on this machine. "
            f"{error}"
        ) from None


def _requirements(app: str) -> tuple[str, ...]:
    """Return the packages that an app declares, or nothing if the app cannot be read here."""
    if not os.path.isfile(app):  # Reading a pipe would consume it.
        return ()
    try:
        return AppSource.read(app).pip
    except errors.AppError, errors.CannotRunJob:
        return ()  # `python -m wc.mapreduce` reports the error.


def _environment() -> dict[str, str]:
    """Return the environment variables for running an app with this copy of faultline."""
    environment = {**os.environ, "PYTHONHASHSEED": "0"}

    # PYTHONPATH would let a stray random.py in the checkout shadow the standard library, so it is
    # only set if Python does not find this copy anyway.
    if not _python_finds_this_copy():
        user_path = os.environ.get("PYTHONPATH")
        paths = [user_path, str(PACKAGES)] if user_path else [str(PACKAGES)]
        environment["PYTHONPATH"] = os.pathsep.join(paths)
    return environment


def _python_finds_this_copy() -> bool:
    """Return True if a new Python process would import `wc` from this copy of faultline."""
    probe = [sys.executable, "-P", "-c", "import wc; print(wc.__path__[0], end='')"]
    location = subprocess.run(probe, capture_output=True, check=False).stdout
    return bool(location) and os.path.realpath(location) == bytes(PACKAGES / "wc")
