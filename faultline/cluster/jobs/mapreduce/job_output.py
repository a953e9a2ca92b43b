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

from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.wc_client.job_hosts import Answer, HostError, JobHosts
from faultline.history.verdict import INVALID, UNKNOWN, VALID
from faultline_common.files.atomic_file import sync
from provision.connect.factory import capabilities
from provision.inventory.schema import Host, Inventory
from provision.user_files import acting_as_owner
from wc.jobs.spec import JobSpec
from wc.mapreduce.formats import contents
from wc.requests.map_reduce_requests import DigestOutput, RerunTasks

SUCCESS = "_SUCCESS"


def require_available(output: Path) -> None:
    """Raise JobError if the output already exists or its parent directory is not writable."""
    if os.path.lexists(output):
        raise JobError(f"--output {output} already exists. Remove it or choose another path.")
    try:
        with acting_as_owner(output):
            output.parent.mkdir(parents=True, exist_ok=True)
            TemporaryDirectory(dir=output.parent.resolve()).cleanup()
    except OSError as error:
        raise JobError(
            f"Cannot create --output {output} in {output.parent}: {error.strerror}"
        ) from None


def fetch(folder: Path, output: Path, reduces: int, escapes: bool | None = None) -> None:
    """Create the output directory atomically, with a copy of each reducer's part file.

    ``escapes`` is the app's `escape` setting, or None if the job does not record its contents.
    Raises OSError on failure.
    """
    unfinished = output.with_name(f".{output.name}.{secrets.token_hex(4)}")
    with acting_as_owner(output):
        unfinished.mkdir(parents=True)
    try:
        for number in range(reduces):
            name = f"part-{number:05}"
            with acting_as_owner(folder):
                source = (folder / name).open("rb")
            with acting_as_owner(output), source, (unfinished / name).open("wb") as target:
                shutil.copyfileobj(source, target, 1 << 20)
                target.flush()
                os.fsync(target.fileno())
        with acting_as_owner(output):
            if escapes is not None:
                contents.record(unfinished, escapes=escapes)
            (unfinished / SUCCESS).touch()
            sync(unfinished)
            unfinished.rename(output)
            sync(output.parent)
    except BaseException:
        with acting_as_owner(output):
            shutil.rmtree(unfinished, ignore_errors=True)
        raise


def verify(cluster: JobHosts, spec: JobSpec, report: Callable[[str], None]) -> Answer:
    """Verify a map-reduce job by rerunning it in a single process and comparing the output.

    The result has the keys "verdict", "output", "parts", "differences" and "reason", as described
    in counts/verify.py. ``report`` is called with progress messages.
    """
    from wc.mapreduce.formats.output_directory import digests  # noqa: PLC0415 - slow to import

    tasks = spec.tasks
    assert tasks  # noqa: S101 - narrows the type
    answer = {"verdict": UNKNOWN, "output": tasks.output, "parts": 0, "differences": []}
    if tasks.kind == "map":
        reason = "This job only ran the map tasks. Verify the corresponding reduce job instead."
        return {**answer, "reason": reason}

    def show(done: int, total: int) -> None:
        report(f"rerunning tasks in a single process: {done} of {total}")

    def expect(host: Host) -> dict[str, str]:
        return cluster.call_with_progress(host, RerunTasks(job=spec.name), show)["digests"]

    try:
        if is_output_local(cluster.inventory, tasks.output):
            with acting_as_owner(Path(tasks.output)):
                actual = digests(tasks.output)
        else:
            actual = cluster.call_first(cluster.inventory.origins, DigestOutput(tasks=tasks))
        expected = cluster.first(expect, cluster.inventory.origins)
    except (HostError, OSError) as error:
        return {**answer, "reason": str(error)}
    names = sorted(expected.keys() | actual.keys())
    differences = [name for name in names if expected.get(name) != actual.get(name)]
    answer["verdict"] = INVALID if differences else VALID
    return {**answer, "parts": len(expected), "differences": differences, "reason": ""}


def is_output_local(inventory: Inventory, output: str) -> bool:
    """Return True if both the hosts and the output directory are on this machine."""
    return capabilities(inventory).is_local and "://" not in output
