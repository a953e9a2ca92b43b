"""Match a repeated `fab map-reduce` command with the job that it started earlier."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from pathlib import Path

from msgspec.structs import replace

from faultline.jobs.mapreduce.request import MapReduceRequest
from faultline.jobs.planning import specifying
from faultline.jobs.state import finding
from faultline.jobs.state.job_names import JobError
from faultline.wc_client.hosts import HostError, JobHosts
from provision.build.cache import DATA
from wc.core.files.printable import printable
from wc.jobs.spec import JobSpec
from wc.jobs.tasks import Tasks
from wc.requests.input_requests import ListFiles, Row

#: What version 3 handles differently (wc/jobs/tasks.py).
VERSION_2_RULES = "named tuples, byte order marks, `combine` and a second pass over the values"


def find(cluster: JobHosts, request: MapReduceRequest) -> JobSpec | None:
    """Return the latest phase of the job with the requested name, or None if there is none."""
    if request.is_new:
        return None
    return finding.find(cluster, request.name) or finding.find(cluster, f"{request.name}-map")


def tasks_for(request: MapReduceRequest, existing: JobSpec) -> Tasks:
    """Return the options that continue ``existing``, with its version and working directory.

    Raises JobError if the request describes a different job.
    """
    tasks = compared = request.tasks
    if stored := existing.tasks:
        tasks = replace(tasks, version=stored.version, workspace=stored.workspace)
        if stored.version == 1 and _is_same_app(tasks, stored):
            tasks = replace(tasks, app=stored.app, source=stored.source, shipped="")
        # The app's default reader is not known yet. It is compared when each phase is submitted.
        compared = replace(tasks, kind=stored.kind, reader=tasks.reader or stored.reader)
    specifying.require_same(request.phase(existing.name, compared, [], "auto"), existing)
    return tasks


def _is_same_app(requested: Tasks, stored: Tasks) -> bool:
    """Version 1 stored --app as it was typed, and an upgrade moves and edits the bundled apps."""
    new, old = Path(requested.app), Path(stored.app)
    is_bundled = new.parent.resolve() == (DATA / "apps").resolve()
    return requested.source == stored.source or (is_bundled and new.parts[-2:] == old.parts[-2:])


def files_gone(job: str) -> JobError:
    return JobError(
        f"Job {job} already exists, but its intermediate files are gone. Choose another --name, or "
        f"run `fab delete-job --job {job}` first."
    )


def older_version_warning(job: str, version: int) -> str:
    rules = "numbers, escapes, hash(), --arg, " if version == 1 else ""
    return (
        f"Job {job} was started by an older version of faultline. It keeps the app that it started "
        f"with, and that version's handling of {rules}{VERSION_2_RULES}. To rerun it with this "
        "version, repeat the command with a new --name and --output."
    )


def ignored_changes(
    cluster: JobHosts,
    request: MapReduceRequest,
    spec: JobSpec,
    rows: Sequence[Row],
    split: int | str,
) -> Iterator[str]:
    """Describe the options and input files that have changed since the map job ``spec`` started."""
    remedy = "To start again, repeat the command with a new --name and --output."
    if split not in ("auto", spec.split_bytes):
        yield f"--maps was ignored, because job {request.name} has already started. {remedy}"
    if request.speculate != spec.speculate:
        started = "without" if spec.speculate else "with"
        yield f"Job {request.name} was started {started} --no-speculation, which cannot be changed."
    answers = cluster.call_each(cluster.origins(spec), ListFiles(job=spec.name)).values()
    lists = [answer["files"] for answer in answers if not isinstance(answer, HostError)]
    if len(lists) < len(spec.origins):
        yield "Cannot check whether the input has changed, because a host is down."
    elif changed := {(*row[:3],) for row in chain(*lists)} ^ {(*row[:3],) for row in rows}:
        yield (
            f"The output does not reflect the current input, because {printable(min(changed)[0])} "
            f"was added, changed or removed after job {request.name} started. {remedy}"
        )
