"""Work with hosts that run an older version of faultline, and with the jobs that they started."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace

from faultline.cluster.jobs.job_lookup import JobError
from faultline_common.reporting.formats import format_list
from provision.software.cache import DATA
from wc.jobs.spec import JobSpec
from wc.jobs.tasks import VERSION, Tasks
from wc.requests.input_requests import FilesReply

#: What version 3 of the map-reduce rules handles differently (wc/jobs/tasks.py).
VERSION_2_RULES = "named tuples, byte order marks, `combine` and a second pass over the values"


def require_utf16_support(spec: JobSpec, replies: Mapping[str, FilesReply]) -> None:
    """Raise JobError if one of a job's hosts would read UTF-16 files as UTF-8."""
    if older := [host for host, reply in replies.items() if not reply["reads_utf16"]]:
        raise _too_old(f"add UTF-16 or UTF-32 files to job {spec.name}", older)


def require_stream_updates(spec: JobSpec, replies: Mapping[str, FilesReply]) -> None:
    """Raise JobError if one of a stream's hosts cannot tell which files have been replaced."""
    if older := [host for host, reply in replies.items() if "replaced" not in reply]:
        raise _too_old(f"update stream {spec.name}", older)


def _too_old(action: str, hosts: list[str]) -> JobError:
    return JobError(
        f"Cannot {action}, because the version of faultline on {format_list(hosts)} is too old. "
        "Run `fab provision` to upgrade it."
    )


def tasks_for_hosts(tasks: Tasks, version: int) -> tuple[Tasks, list[str]]:
    """Adapt a new map-reduce job to the newest ``version`` that all hosts can run.

    Returns the options to use, and any warning. Raises JobError if the job needs newer hosts.
    """
    if version >= VERSION:
        return tasks, []
    remedy = "Run `fab provision` to upgrade them."
    if tasks.errors != "strict":
        raise JobError(f"The hosts are too old to use --encoding-errors in map-reduce. {remedy}")
    warning = (
        "The hosts run an older version of faultline, so this job uses that version's handling of "
        f"{VERSION_2_RULES}. {remedy}"
    )
    return replace(tasks, version=2), [warning]


def tasks_for_resuming(job: str, tasks: Tasks, stored: Tasks) -> tuple[Tasks, list[str]]:
    """Return the options that continue a job under its original rules, and any warning."""
    if stored.version == VERSION:
        return tasks, []
    if stored.version == 1 and _is_same_app(tasks, stored):
        tasks = replace(tasks, app=stored.app, source=stored.source, shipped="")
    rules = "numbers, escapes, hash(), --arg, " if stored.version == 1 else ""
    warning = (
        f"Job {job} was started by an older version of faultline. It keeps the app that it started "
        f"with, and that version's handling of {rules}{VERSION_2_RULES}. To rerun it with this "
        "version, repeat the command with a new --name and --output."
    )
    return replace(tasks, version=stored.version), [warning]


def _is_same_app(requested: Tasks, stored: Tasks) -> bool:
    """Version 1 stored --app as it was typed, and an upgrade moves and edits the bundled apps."""
    new, old = Path(requested.app), Path(stored.app)
    is_bundled = new.parent.resolve() == (DATA / "apps").resolve()
    return requested.source == stored.source or (is_bundled and new.parts[-2:] == old.parts[-2:])
