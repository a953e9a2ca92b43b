"""Look up jobs on the hosts by name, and choose names for new jobs.

Two jobs are never stored under the same name, because a delayed write from a deleted job could be
counted in the new job. If a user reuses a deleted job's name, the new job is stored with a
numeric suffix. It can be looked up with or without the suffix.

A job that replaces another one gets a suffix too. The name keeps referring to the old job until the
new one is complete, except in the commands that follow a job's progress (`with_replacement`).
"""

from __future__ import annotations

import difflib
import json
import re
import secrets
import string
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.exit_codes import FAILED, CommandError
from faultline_common.reporting.formats import format_list
from provision.connect.hosts import split_results
from provision.inventory.schema import Host
from wc.requests.job_requests import ListJobNames, ReadSpec

if TYPE_CHECKING:
    from wc.jobs.spec import JobSpec

#: The maximum number of job names to suggest in a message.
MAX_SUGGESTIONS = 5
#: A generated name ends with a random suffix, which has this length and these characters.
SUFFIX_LENGTH = 5
SUFFIX_CHARACTERS = string.ascii_lowercase + string.digits

HOW_TO_START = "Start a job with `fab start-job --input '/path/*.txt'`."


class JobError(CommandError):
    """A job could not be found, started or changed as requested."""

    kind = "job"


class IncompleteJobError(CommandError):
    """The job produced no output because the app is wrong or some tasks failed permanently."""

    kind = "job"
    code = FAILED


@dataclass(frozen=True)
class JobNames:
    """The names that are in use on the reachable hosts."""

    #: The existing jobs, oldest first.
    jobs: list[str] = field(default_factory=list)
    deleted: set[str] = field(default_factory=set)
    #: The hosts that did not respond, and may have more jobs.
    unreachable: tuple[str, ...] = ()


@dataclass(frozen=True)
class Lookup:
    """The job that a name refers to, if any, and the names that were searched for it.

    The ``names`` are only listed if no job had exactly the requested name.
    """

    spec: JobSpec | None
    names: JobNames = field(default_factory=JobNames)


def require(cluster: JobHosts, name: str = "") -> JobSpec:
    """Return a job's specification, as ``find`` does. Raises JobError if there is none."""
    lookup = look_up(cluster, name)
    if lookup.spec is None:
        raise JobError(_not_found_message(name, lookup.names))
    return lookup.spec


def find(cluster: JobHosts, name: str = "") -> JobSpec | None:
    """Return a job's specification, or None if no reachable host has the job.

    An empty name selects the latest job. If a deleted job's name was reused, the newer job is
    returned.
    """
    return look_up(cluster, name).spec


def look_up(cluster: JobHosts, name: str) -> Lookup:
    """Return the job that `find` would return, along with any job names that were searched."""
    spec = _read_spec(cluster, name)
    if spec is not None:
        return Lookup(spec)

    # If a deleted job's name was reused, the newer jobs are stored as "name.2", "name.3" and so on.
    names = list_names(cluster)
    successors = [job for job in names.jobs if is_named(job, name)]
    if name in names.deleted and successors:
        latest_spec = _read_spec(cluster, successors[-1])
        if latest_spec and latest_spec.replaces and latest_spec.replaces.name in names.jobs:
            latest_spec = replaced_by(cluster, latest_spec) or latest_spec
        return Lookup(latest_spec, names)
    return Lookup(None, names)


def with_replacement(cluster: JobHosts, spec: JobSpec) -> JobSpec:
    """Return the running or failed job that is meant to replace a job, or else the job itself."""
    try:
        return replacement_of(cluster, spec) or spec
    except HostError:  # no host responds, which the caller reports when it asks for the progress
        return spec


def replacement_of(cluster: JobHosts, spec: JobSpec) -> JobSpec | None:
    """Return the job that is meant to replace this one, if any."""
    replacement = _read_spec(cluster, spec.name, replacement=True)
    return replacement if replacement and replacement.is_replacement_of(spec) else None


def replaced_by(cluster: JobHosts, spec: JobSpec) -> JobSpec | None:
    """Return the job that this one replaces, if any host still has it."""
    old_job = _read_spec(cluster, spec.replaces.name) if spec.replaces else None
    return old_job if old_job and spec.is_replacement_of(old_job) else None


def _read_spec(cluster: JobHosts, name: str, *, replacement: bool = False) -> JobSpec | None:
    """Ask every host for the job with exactly this name, and return the newest specification."""
    from wc.jobs.spec import JobSpec, SpecError  # noqa: PLC0415 - slow, and not always needed

    request = ReadSpec(job=name, replacement=replacement)
    results = cluster.call_reachable(cluster.inventory.origins, request)
    replies, _ = split_results(results)
    try:
        specs = [JobSpec.from_json(json.dumps(reply)) for reply in replies.values() if reply]
    except SpecError as error:
        raise JobError(str(error)) from None
    return max(specs, key=lambda spec: spec.created, default=None)


def list_names(cluster: JobHosts) -> JobNames:
    """Return the names of all jobs. Raises HostError if no host responds."""
    results = cluster.call_reachable(cluster.inventory.origins, ListJobNames())
    replies, errors = split_results(results)

    stored: list[str] = []
    deleted: set[str] = set()
    for reply in replies.values():
        stored += reply.jobs
        deleted.update(reply.deleted)

    # Several hosts may list the same job. Drop the duplicates, but keep the order.
    distinct_names = dict.fromkeys(stored)
    jobs = [name for name in distinct_names if name not in deleted]
    return JobNames(jobs, deleted, unreachable=tuple(errors))


def is_named(job: str, name: str) -> bool:
    """Return True if ``job`` equals ``name``, with or without a numeric suffix."""
    return re.fullmatch(rf"{re.escape(name)}(\.[0-9]+)?", job) is not None


def _not_found_message(name: str, names: JobNames) -> str:
    """Return the error message for a job that does not exist. An empty name means any job."""
    if names.unreachable:
        where = f"on the reachable hosts ({format_list(names.unreachable)} did not respond)"
    else:
        where = "on this cluster"

    if not name:
        return f"There are no jobs {where}. {HOW_TO_START}"

    problem = f"There is no job {name!r} {where}."
    if name in names.deleted:
        problem += " It was deleted."
    return f"{problem} {_suggestion(name, names.jobs)}"


def _suggestion(name: str, jobs: list[str]) -> str:
    """Suggest the jobs whose names resemble ``name``, or else the most recent jobs."""
    if not jobs:
        return HOW_TO_START

    newest_first = list(reversed(jobs))
    close_matches = difflib.get_close_matches(name, jobs, MAX_SUGGESTIONS)
    containing_name = [job for job in newest_first if name in job]
    similar = close_matches + [job for job in containing_name if job not in close_matches]
    if similar:
        return f"Did you mean {format_list(similar[:MAX_SUGGESTIONS], 'or')}?"
    return f"Recent jobs: {', '.join(newest_first[:MAX_SUGGESTIONS])}."


def all_origins(cluster: JobHosts, spec: JobSpec) -> list[Host]:
    """Return all hosts that queue a job's splits.

    Raises JobError if any of them has been removed from the inventory, or has lost its driver in a
    change of mode.
    """
    hosts = cluster.origins(spec)
    missing = set(spec.origins) - {host.name for host in hosts}
    if not missing:
        return hosts

    names = ", ".join(sorted(missing))
    in_inventory = {host.name for host in cluster.inventory.hosts}
    if missing.issubset(in_inventory):
        problem = f"no longer have a driver ({names})"
        remedy = "Switch back to the mode that it ran in"
    else:
        problem = f"are no longer in the inventory ({names})"
        remedy = "Add them back"
    raise JobError(
        f"Job {spec.name} depends on hosts that {problem}. {remedy}, or recount from scratch with "
        f"`fab start-job --replace --name {spec.name} --input ...`."
    )


def require_valid_name(name: str) -> None:
    """Raise JobError if a job name is invalid. An empty name is allowed."""
    from wc.jobs.spec import NAME  # noqa: PLC0415 - slow, and not always needed

    if name and not NAME.fullmatch(name):
        raise JobError(
            f"Invalid job name {name!r}. Use 1 to 64 letters, digits, '.', '_' or '-', starting "
            "with a letter or digit."
        )


def automatic_name(kind: str = "job") -> str:
    """Generate a unique job name from the current time and a random suffix."""
    suffix = "".join(secrets.choice(SUFFIX_CHARACTERS) for _ in range(SUFFIX_LENGTH))
    timestamp = time.strftime("%Y%m%d-%H%M%S")
    return f"{kind}-{timestamp}-{suffix}"


def available_name(name: str, names: JobNames) -> str:
    """Return ``name``, with a numeric suffix added if a deleted job had the same name."""
    if name not in names.deleted:
        return name

    taken = names.deleted.union(names.jobs)
    number = 2
    while f"{name}.{number}" in taken:
        number += 1
    return f"{name}.{number}"
