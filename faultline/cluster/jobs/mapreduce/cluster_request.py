"""Validate the options for running a map-reduce job on the cluster."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from faultline.cluster.jobs import input_patterns, job_lookup
from faultline.cluster.jobs.job_request import JobRequest, require_valid_name
from faultline.cluster.jobs.mapreduce.job_output import is_output_local
from faultline.cluster.jobs.option_values import parse_options
from faultline_common.files.user_paths import absolute
from faultline_common.reporting.exit_codes import UsageError
from provision.connect.factory import capabilities
from provision.inventory.schema import Inventory
from wc import errors
from wc.jobs.job_options import MAP_REDUCE_OPTIONS
from wc.jobs.spec import NAME
from wc.jobs.tasks import VERSION, Tasks
from wc.mapreduce.apps.app_source import AppSource
from wc.requests.input_requests import Row


@dataclass(frozen=True)
class MapReduceRequest:
    """The validated options for a map-reduce job.

    - ``is_new``: True if the name was generated, so no other job can be using it.
    - ``options``: the value of each of the `MapReduceOptions`, whether given or default.
    - ``archive``, ``pip``: the files and packages that the app declares, if any.
    - ``warnings``: the warnings about the options.
    """

    name: str
    is_new: bool
    input: str
    options: Mapping[str, Any]
    tasks: Tasks
    archive: bytes
    pip: tuple[str, ...]
    warnings: Sequence[str] = ()

    def phase(self, name: str, tasks: Tasks, rows: Sequence[Row], split: int | str) -> JobRequest:
        """Return the request for the ordinary job that runs the map or the reduce tasks."""
        given = {"encoding": tasks.encoding, "encoding_errors": tasks.errors, "publish": 0}
        given |= {"split_size": split, "no_speculation": self.options["no_speculation"]}
        return JobRequest(self.input, name, given, tasks=tasks, rows=rows, is_new=self.is_new)


def cluster_request(
    inventory: Inventory,
    app: str,
    inputs: list[str],
    output: str,
    arg: list[str],
    typed: Mapping[str, Any],
) -> MapReduceRequest:
    """Validate the options for `fab map-reduce --engine cluster`.

    Raises UsageError if an option is invalid, the app cannot be read, or the hosts have no shared
    file system.
    """
    if not inventory.job.shared_files:
        raise UsageError(
            "--engine cluster needs a shared file system to pass data from map tasks to reduce "
            "tasks, but these hosts do not have one. Use a different --engine."
        )
    arguments = dict(argument.partition("=")[::2] for argument in arg)
    try:
        source = AppSource.read(app)
        archive = source.archive() if source.files else b""
        workspace = source.workspace(arguments)
    except (errors.AppError, errors.CannotRunJob) as error:
        raise UsageError(str(error)) from None
    declared = archive or "\n".join(source.pip).encode()  # the archive includes the app's pip list
    options = MAP_REDUCE_OPTIONS.defaults | parse_options(MAP_REDUCE_OPTIONS, typed)
    name = options["name"]
    job_name = name or job_lookup.automatic_name("map-reduce")
    require_valid_name(job_name)
    if not NAME.fullmatch(f"{job_name}-map"):
        raise UsageError(
            f"--name {name} is too long. Use at most 60 characters, to leave room for the "
            "'-map' suffix."
        )
    if is_output_local(inventory, output):
        output = absolute(output)
    elif "://" not in output and not os.path.isabs(output):
        raise UsageError(f"--output must be an absolute path shared by all hosts, got {output}.")
    tasks = Tasks(
        kind="map",
        app=source.path,
        source=source.text,
        arguments=arguments,
        folder=_folder(inventory, options["folder"], output, job_name),
        output=output,
        version=VERSION,
        workspace=workspace,
        shipped=hashlib.sha256(declared).hexdigest()[:16] if declared else "",
        **MAP_REDUCE_OPTIONS.stored_fields(options),
    )
    globs, warnings = input_patterns.joined(inputs), source.warnings(arguments)
    return MapReduceRequest(
        job_name, not name, globs, options, tasks, archive, source.pip, warnings
    )


def _folder(inventory: Inventory, typed: str, output: str, name: str) -> str:
    """Choose a directory for intermediate files that all workers can write to.

    Raises UsageError if --folder is needed but was not given.
    """
    if typed:
        return f"{absolute(typed)}/.{name}"
    if capabilities(inventory).is_local:
        return f"{inventory.folder(inventory.hosts[0])}/jobs/.{name}"
    if "://" in output:
        raise UsageError(
            "--folder is required when the output is a URL. Specify a directory for intermediate "
            "files that is shared by all hosts."
        )
    return f"{os.path.dirname(output)}/.{name}"
