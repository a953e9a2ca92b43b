"""Deliver and verify the output of a map-reduce job.

The reducers write their part files to a directory owned by the worker user. If the hosts run on
this machine, this module reads the files as that user, and writes the copies as the user who owns
the output's parent directory. Switching users ensures that root cannot be tricked into following a
symlink.
"""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import BinaryIO

from faultline.cluster.jobs.job_lookup import IncompleteJobError, JobError
from faultline.cluster.wc_client.job_hosts import Answer, HostError, JobHosts
from faultline.history.verdict import INVALID, UNKNOWN, VALID
from faultline_common.files.atomic_file import make_folder, sync
from faultline_common.protocol.messages import Progress
from faultline_common.wording import sentence
from provision.connect.contract import ConnectorError
from provision.connect.factory import capabilities
from provision.files.user_files import acting_as_owner
from provision.inventory.schema import Host, Inventory
from wc.errors import AppError
from wc.jobs.spec import JobSpec
from wc.jobs.tasks import Tasks
from wc.mapreduce import job_summary
from wc.mapreduce.formats import contents
from wc.requests.map_reduce_requests import DigestOutput, EndReply, EndTasks, RerunTasks

#: An empty file that marks an output directory as complete.
SUCCESS = "_SUCCESS"
COPY_BUFFER_BYTES = 1 << 20


def part_names(reduces: int) -> list[str]:
    """Return the names of a job's reduce tasks, which are also the names of its output files."""
    return [f"part-{number:05}" for number in range(reduces)]


def require_available(output: Path) -> None:
    """Raise JobError if the output already exists or its parent directory is not writable."""
    if os.path.lexists(output):
        raise JobError(f"--output {output} already exists. Remove it or choose another path.")
    try:
        with acting_as_owner(output):
            if not output.parent.exists():
                make_folder(output.parent)
            # The only reliable test of the permissions is to create something.
            TemporaryDirectory(dir=output.parent.resolve()).cleanup()
    except OSError as error:
        raise JobError(
            f"Cannot create --output {output} in {output.parent}: {error.strerror}"
        ) from None


def deliver(
    cluster: JobHosts, tasks: Tasks, job: str, *, requested_name: str, escapes: bool
) -> EndReply:
    """Write a finished job's output and return its statistics.

    ``job`` is the job that ran the reduce tasks, and ``escapes`` is the app's `escape` setting.
    Raises ConnectorError if a host cannot write the output, or JobError if the controller cannot.
    Raises IncompleteJobError if the app turned out not to be deterministic.
    """
    parts_folder = Path(tasks.folder) / "output"
    controller_writes_output = is_output_local(cluster.inventory, tasks.output)
    request = EndTasks(
        tasks=tasks, publishes=not controller_writes_output, job=job, escapes=escapes
    )

    try:
        statistics = cluster.call_first(cluster.inventory.origins, request)
        job_summary.require_deterministic(statistics)
        if controller_writes_output:
            _copy_output(parts_folder, tasks, escapes=escapes)
    except AppError as error:
        raise IncompleteJobError(str(error)) from None
    except (HostError, OSError) as error:
        error_type = ConnectorError if isinstance(error, HostError) else JobError
        raise error_type(
            f"All tasks finished, but --output {tasks.output} could not be written: "
            f"{sentence(error)} The output is kept in {parts_folder}. Fix the problem, then run "
            f"the same command with --name {requested_name} to collect it."
        ) from error
    return statistics


def _copy_output(parts_folder: Path, tasks: Tasks, *, escapes: bool) -> None:
    """Create the output directory atomically, with a copy of each reducer's part file.

    ``escapes`` is the app's `escape` setting. Raises OSError on failure.
    """
    output = Path(tasks.output)
    unfinished = output.with_name(f".{output.name}.{secrets.token_hex(4)}")
    with acting_as_owner(output):
        unfinished.mkdir(parents=True)

    try:
        for name in part_names(tasks.reduces):
            with acting_as_owner(parts_folder):
                part = (parts_folder / name).open("rb")
            with acting_as_owner(output), part:
                _write_durably(part, unfinished / name)

        with acting_as_owner(output):
            contents.record(unfinished, escapes=escapes)
            (unfinished / SUCCESS).touch()
            sync(unfinished)
            unfinished.rename(output)
            sync(output.parent)
    except BaseException:
        with acting_as_owner(output):
            shutil.rmtree(unfinished, ignore_errors=True)
        raise


def _write_durably(source: BinaryIO, path: Path) -> None:
    with path.open("wb") as target:
        shutil.copyfileobj(source, target, COPY_BUFFER_BYTES)
        target.flush()
        os.fsync(target.fileno())


def verify(cluster: JobHosts, spec: JobSpec, report: Callable[[str], None]) -> Answer:
    """Verify a map-reduce job by rerunning it in a single process and comparing the output.

    The result has the keys "verdict", "output", "parts", "differences" and "reason", as described
    in counts/verify_report.py. ``report`` is called with progress messages.
    """
    tasks = spec.tasks
    assert tasks  # noqa: S101 - narrows the type
    if tasks.kind == "map":
        reason = "This job only ran the map tasks. Verify the corresponding reduce job instead."
        return _unknown_verdict(tasks, reason)

    try:
        actual = _output_digests(cluster, tasks)
        expected = _rerun_digests(cluster, spec.name, report)
    except (HostError, OSError) as error:
        return _unknown_verdict(tasks, str(error))

    parts = sorted(expected.keys() | actual.keys())
    differences = [part for part in parts if expected.get(part) != actual.get(part)]
    return {
        "verdict": INVALID if differences else VALID,
        "output": tasks.output,
        "parts": len(expected),
        "differences": differences,
        "reason": "",
    }


def _unknown_verdict(tasks: Tasks, reason: str) -> Answer:
    return {
        "verdict": UNKNOWN,
        "output": tasks.output,
        "parts": 0,
        "differences": [],
        "reason": reason,
    }


def _output_digests(cluster: JobHosts, tasks: Tasks) -> dict[str, str]:
    """Return the digest of each part file in a job's output."""
    from wc.mapreduce.formats.output_directory import digests  # noqa: PLC0415 - slow to import

    if not is_output_local(cluster.inventory, tasks.output):
        return cluster.call_first(cluster.inventory.origins, DigestOutput(tasks=tasks))
    with acting_as_owner(Path(tasks.output)):
        return digests(tasks.output)


def _rerun_digests(cluster: JobHosts, job: str, report: Callable[[str], None]) -> dict[str, str]:
    """Rerun a job on the first host that can, and return the digest of each part file."""

    def show_progress(progress: Progress) -> None:
        report(f"rerunning tasks in a single process: {progress.done} of {progress.total}")

    def rerun(host: Host) -> dict[str, str]:
        reply = cluster.call(host, RerunTasks(job=job), on_progress=show_progress)
        return reply.digests

    return cluster.first(rerun, cluster.inventory.origins)


def is_output_local(inventory: Inventory, output: str) -> bool:
    """Return True if both the hosts and the output directory are on this machine."""
    return capabilities(inventory).is_local and "://" not in output
