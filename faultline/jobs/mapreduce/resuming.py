"""Match a repeated `fab map-reduce` command with the job that it started earlier."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from faultline.jobs.mapreduce.request import MapReduceRequest
from faultline.jobs.planning import specifying
from faultline.jobs.state import finding
from faultline.jobs.state.job_names import JobError
from faultline.wc_client.hosts import JobHosts
from provision.build.cache import DATA
from wc.jobs.spec import JobSpec
from wc.jobs.tasks import Tasks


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


def older_version_warning(job: str) -> str:
    return (
        f"Job {job} was started by an older version of faultline. It keeps the app that it started "
        "with, and that version's handling of numbers, escapes, hash() and --arg. To rerun it with "
        "this version, repeat the command with a new --name and --output."
    )
