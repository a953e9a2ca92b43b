"""Run a map-reduce app, either on the cluster's workers or with a local engine."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, TypedDict, cast

from cgroups.common.wording import plural
from faultline.jobs.mapreduce import local_packages
from faultline.wc_client.hosts import JobHosts
from provision.build.cache import DATA, PACKAGES
from provision.inventory.model import Inventory
from provision.reporting.exit_codes import Detached, UsageError
from provision.reporting.formats import format_list
from provision.reporting.result import Listener, Result
from wc.requests.base import fits_argument

if TYPE_CHECKING:  # slow to import, and only the cluster engine needs it
    from faultline.jobs.mapreduce.request import MapReduceRequest


class Output(TypedDict, total=False):
    """A map-reduce job's output path, task counts and statistics (see wc/mapreduce/summary.py)."""

    job: str
    output: str
    maps: int
    reduces: int
    seconds: float
    lines: int
    records: int
    shuffled: int
    skipped: list[str]
    slowest: tuple[str, float, float] | None
    differ: list[str]
    again: list[str]
    warnings: list[str]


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


def on_this_machine(options: Mapping[str, Any], listener: Listener) -> Result[Output]:
    """Run an app locally with `python -m wc.mapreduce`.

    This needs a subprocess, because an app has its own hash seed, directory and imports.
    """
    options = {**options, "packages": local_packages.provide(options["app"], listener)}
    words = [] if listener.is_person else ["--json"]
    stdin = None  # inherit the terminal, so that the app can use a debugger
    if not fits_argument("\n".join(options["input"])):
        stdin, options = json.dumps(options["input"]), {**options, "input": None}
        words.append("--stdin")
    for name, value in options.items():
        for item in value if isinstance(value, list) else [value]:
            words += [] if item is None else [f"--{name.replace('_', '-')}={item}"]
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
    answer: Output = json.loads(done.stdout.splitlines()[-1]) if done.stdout else {}
    return Result(answer, failed=(done.stderr or "")[-2000:], passed_on=done.returncode)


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


def on_cluster(inventory: Inventory, job: MapReduceRequest, listener: Listener) -> Result[Output]:
    from faultline.jobs.mapreduce import running  # noqa: PLC0415 - as above

    begun: list[bool] = []
    with JobHosts(inventory) as cluster:
        try:
            summary = running.run(cluster, job, listener, lambda: begun.append(True))
        except KeyboardInterrupt:
            if not begun:
                raise
            raise Detached(
                f"The job is still running. Run the same command with --name {job.name} to follow "
                "its progress and get the output."
            ) from None
    for warning in summary["warnings"]:
        listener.warn(warning)
    text = (
        f"{summary['output']}: {plural(summary['lines'], 'line')} in {summary['seconds']:.1f} s "
        f"({plural(summary['maps'], 'map task')}, {plural(summary['reduces'], 'reduce task')})"
    )
    return Result(cast(Output, summary), [text])
