"""Validate the options for running a map-reduce job on the cluster."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence
from dataclasses import dataclass

from faultline.cluster.jobs import job_lookup
from faultline.cluster.jobs.mapreduce.job_output import is_output_local
from faultline.cluster.jobs.options import input_patterns
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.options.option_values import OptionValues, RawOptions, parse_options
from faultline_common.files.user_paths import absolute
from faultline_common.reporting.exit_codes import UsageError
from provision.connect.factory import capabilities
from provision.inventory.schema import Inventory
from wc import errors
from wc.jobs.job_options import MAP_REDUCE_OPTIONS
from wc.jobs.spec import NAME
from wc.jobs.tasks import Tasks
from wc.mapreduce.apps.app_arguments import parse_arguments
from wc.mapreduce.apps.app_source import AppSource
from wc.requests.input_requests import Row

#: The map phase runs as a job whose name has this suffix. The reduce phase has the plain name.
MAP_SUFFIX = "-map"
#: The number of hexadecimal digits in the digest that identifies an app's files and packages.
DIGEST_LENGTH = 16

#: The size of a split in bytes, or "auto".
SplitSize = int | str


@dataclass(frozen=True)
class MapReduceRequest:
    """The validated options for a map-reduce job.

    - ``is_new``: True if the name was generated, so no other job can be using it.
    - ``options``: the value of each of the `MapReduceOptions`, whether specified or default.
    - ``archive``, ``pip``: the files and packages that the app declares, if any.
    """

    name: str
    is_new: bool
    input: str
    options: OptionValues
    tasks: Tasks
    archive: bytes
    pip: tuple[str, ...]

    @property
    def map_job_name(self) -> str:
        return self.name + MAP_SUFFIX

    def phase(
        self, name: str, tasks: Tasks, files: Sequence[Row], split_size: SplitSize
    ) -> JobRequest:
        """Return the request for the ordinary job that runs the map or the reduce tasks."""
        options = {
            "encoding": tasks.encoding,
            "encoding_errors": tasks.errors,
            "publish": 0,
            "split_size": split_size,
            "no_speculation": self.options["no_speculation"],
        }
        return JobRequest(self.input, name, options, tasks=tasks, files=files, is_new=self.is_new)


def cluster_request(
    inventory: Inventory,
    app: str,
    inputs: list[str],
    output: str,
    arg: list[str],
    raw_options: RawOptions,
) -> MapReduceRequest:
    """Validate the options for `fab map-reduce --engine cluster`.

    Raises UsageError if an option is invalid, the app cannot be read, or the hosts have no shared
    file system.
    """
    if not inventory.job.shared_files:
        raise UsageError(
            "--engine cluster needs a shared file system to pass data from map tasks to reduce "
            "tasks. If all hosts see the same files, set shared_files = true under [job]. "
            "Otherwise, use a different --engine."
        )

    try:
        arguments = parse_arguments(arg)
        source = AppSource.read(app)
        archive = source.archive() if source.files else b""
        workspace = source.workspace(arguments, inputs)
    except (errors.AppError, errors.CannotRunJob) as error:
        raise UsageError(str(error)) from None

    options = MAP_REDUCE_OPTIONS.defaults | parse_options(MAP_REDUCE_OPTIONS, raw_options)
    name = _choose_name(options["name"])
    output = _resolve_output(inventory, output)

    tasks = Tasks(
        kind="map",
        app=source.path,
        source=source.text,
        arguments=arguments,
        folder=_choose_folder(inventory, options["folder"], output, name),
        output=output,
        workspace=workspace,
        shipped=_shipment_digest(archive, source.pip),
        **MAP_REDUCE_OPTIONS.stored_fields(options),
    )
    return MapReduceRequest(
        name=name,
        is_new=not options["name"],
        input=input_patterns.joined(inputs),
        options=options,
        tasks=tasks,
        archive=archive,
        pip=source.pip,
    )


def _choose_name(requested_name: str) -> str:
    """Return the requested name if it suits both phases, or generate a name if it is empty."""
    name = requested_name or job_lookup.automatic_name("map-reduce")
    job_lookup.require_valid_name(name)
    if not NAME.fullmatch(name + MAP_SUFFIX):
        raise UsageError(
            f"--name {name} is too long. Use at most 60 characters, to leave room for the "
            f"'{MAP_SUFFIX}' suffix."
        )
    return name


def _resolve_output(inventory: Inventory, output: str) -> str:
    """Return --output as an absolute path or a URL. Raises UsageError if that is not possible."""
    if is_output_local(inventory, output):
        return absolute(output)
    if "://" not in output and not os.path.isabs(output):
        raise UsageError(f"--output must be an absolute path shared by all hosts, got {output}.")
    return output


def _choose_folder(inventory: Inventory, requested_folder: str, output: str, job: str) -> str:
    """Choose a directory for intermediate files that all workers can write to.

    Raises UsageError if --folder is needed but was not given.
    """
    if requested_folder:
        parent = absolute(requested_folder)
    elif capabilities(inventory).is_local:
        parent = f"{inventory.folder(inventory.hosts[0])}/jobs"
    elif "://" not in output:
        parent = os.path.dirname(output)
    else:
        raise UsageError(
            "--folder is required when the output is a URL. Specify a directory for intermediate "
            "files that is shared by all hosts."
        )
    return f"{parent}/.{job}"


def _shipment_digest(archive: bytes, requirements: Sequence[str]) -> str:
    """Identify the files and packages that an app declares. Returns "" if it declares none."""
    # The archive includes the app's list of packages.
    content = archive or "\n".join(requirements).encode()
    if not content:
        return ""
    return hashlib.sha256(content).hexdigest()[:DIGEST_LENGTH]
