"""Validate the options for running a map-reduce job on the cluster."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence
from dataclasses import dataclass

from faultline.jobs.mapreduce.output import is_output_local
from faultline.jobs.option_values import ENCODING_ERRORS
from faultline.jobs.planning import input_patterns
from faultline.jobs.planning.specifying import JobRequest, require_valid_name
from faultline.jobs.state import job_names
from provision.connect.factory import capabilities
from provision.inventory.model import Inventory
from provision.inventory.units import (
    ListOption,
    QuantityOption,
    TextOption,
    count,
    duration,
    listed,
    one_of,
)
from provision.reporting.exit_codes import UsageError
from wc.core.files.user_paths import absolute
from wc.jobs.spec import NAME
from wc.jobs.tasks import VERSION, Tasks
from wc.mapreduce import errors
from wc.mapreduce.loading.source import AppSource
from wc.requests.input_requests import Row

READER = one_of("lines", "numbered-lines", "file", "chunk", "fields")
SECONDS = duration(0.1)
#: The default task timeout, in seconds.
TASK_SECONDS = 600.0


@dataclass(frozen=True)
class MapReduceRequest:
    """The validated options for a map-reduce job.

    - ``is_new``: True if the name was generated, so no other job can be using it.
    - ``maps``: the approximate number of map tasks, or 0 to choose based on the number of workers.
    - ``speculate``: whether to run speculative copies of slow tasks.
    - ``archive``, ``pip``: the files and packages that the app declares, if any.
    - ``warnings``: the warnings about the options.
    """

    name: str
    is_new: bool
    input: str
    maps: int
    speculate: bool
    tasks: Tasks
    archive: bytes
    pip: tuple[str, ...]
    warnings: Sequence[str] = ()

    def phase(self, name: str, tasks: Tasks, rows: Sequence[Row], split: int | str) -> JobRequest:
        """Return the request for the ordinary job that runs the map or the reduce tasks."""
        return JobRequest(
            input=self.input,
            name=name,
            tokenizer="whitespace",
            encoding_errors=tasks.errors,
            split_size=split,
            shared=True,
            speculate=self.speculate,
            publish=0,
            tasks=tasks,
            rows=rows,
            is_new=self.is_new,
            encoding=tasks.encoding,
        )


def request(
    inventory: Inventory,
    app: str,
    inputs: list[str],
    output: str,
    *,
    name: TextOption = None,
    arg: ListOption = None,
    reader: TextOption = None,
    maps: QuantityOption = None,
    reduces: QuantityOption = None,
    folder: str | os.PathLike[str] | None = None,
    no_speculation: bool = False,
    task_timeout: QuantityOption = None,
    skip_bad_records: QuantityOption = None,
    encoding: TextOption = None,
    encoding_errors: TextOption = None,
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
    arguments = dict(argument.partition("=")[::2] for argument in listed(arg, None))
    try:
        source = AppSource.read(app)
        archive = source.archive() if source.files else b""
        workspace = source.workspace(arguments)
    except (errors.AppError, errors.UsageError) as error:
        raise UsageError(str(error)) from None
    declared = archive or "\n".join(source.pip).encode()  # the archive includes the app's pip list
    job_name = name or job_names.automatic("map-reduce")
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
        reader=READER.optional("--reader", reader, ""),
        reduces=count(1, 9999).optional("--reduces", reduces, 1),
        folder=_folder(inventory, os.fspath(folder or ""), output, job_name),
        output=output,
        most_bad=count().optional("--skip-bad-records", skip_bad_records, 0),
        seconds=SECONDS.optional("--task-timeout", task_timeout, TASK_SECONDS),
        version=VERSION,
        workspace=workspace,
        shipped=hashlib.sha256(declared).hexdigest()[:16] if declared else "",
        encoding=encoding or "",
        errors=ENCODING_ERRORS.optional("--encoding-errors", encoding_errors, "strict"),
    )
    number = count(1, 100_000).optional("--maps", maps, 0)
    globs = input_patterns.joined(inputs)
    return MapReduceRequest(
        job_name, not name, globs, number, not no_speculation, tasks, archive, source.pip,
        source.warnings(arguments),
    )  # fmt: skip


def _folder(inventory: Inventory, typed: TextOption, output: str, name: str) -> str:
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
