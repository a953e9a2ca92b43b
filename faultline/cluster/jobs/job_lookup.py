"""Look up jobs on the hosts by name, and choose names for new jobs.

Two jobs are never stored under the same name, because a delayed write from a deleted job could be
counted in the new job. If a user reuses a deleted job's name, the new job is stored with a
numeric suffix. It can be looked up with or without the suffix.
"""

from __future__ import annotations

import difflib
import json
import re
import secrets
import string
import time
from dataclasses import dataclass
from itertools import count
from typing import TYPE_CHECKING

from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.reporting.exit_codes import FAILED, CommandError
from faultline_common.reporting.formats import format_list
from provision.connect.hosts import split_results
from provision.inventory.schema import Host
from wc.requests.job_requests import ListJobNames, ReadSpec

if TYPE_CHECKING:
    from wc.jobs.spec import JobSpec

#: The maximum number of job names to suggest in a message.
SHOWN = 5
#: The characters used in the random suffix of a generated name.
LETTERS = string.ascii_lowercase + string.digits


class JobError(CommandError):
    """A job could not be found, started or changed as requested."""

    kind = "job"


class IncompleteJobError(CommandError):
    """The job produced no output because the app is wrong or some tasks failed permanently."""

    kind = "job"
    code = FAILED


@dataclass(frozen=True)
class Names:
    """The names of existing jobs (oldest first) and deleted jobs on all reachable hosts."""

    jobs: list[str]
    deleted: set[str]
    unreachable: tuple[str, ...] = ()
    """Hosts that did not respond and may have additional jobs."""


def require(cluster: JobHosts, name: str = "") -> JobSpec:
    """Return a job's specification, as ``find`` does. Raises JobError if there is none."""
    spec, names = look_up(cluster, name)
    if spec is None:
        assert names is not None  # set if no job was found  # noqa: S101
        raise JobError(_not_found_message(name, names))
    return spec


def find(cluster: JobHosts, name: str = "") -> JobSpec | None:
    """Return a job's specification, or None if no reachable host has the job.

    An empty name selects the latest job. If a deleted job's name was reused, the newer job is
    returned.
    """
    return look_up(cluster, name)[0]


def look_up(cluster: JobHosts, name: str) -> tuple[JobSpec | None, Names | None]:
    """Look up a job as `find` does, and return (specification, names of all jobs).

    If ``name`` matches a job exactly, the other names are not needed, so the second item is None.
    """
    if spec := _find(cluster, name):
        return spec, None
    names = list_names(cluster)
    reused = [job for job in names.jobs if is_named(job, name)]
    if name in names.deleted and reused:  # choose the latest job that reused the name
        return _find(cluster, reused[-1]), names
    return None, names


def _find(cluster: JobHosts, name: str) -> JobSpec | None:
    from wc.jobs.spec import JobSpec, SpecError  # noqa: PLC0415 - slow, and not always needed

    specs, _ = split_results(cluster.call_reachable(cluster.inventory.origins, ReadSpec(job=name)))
    try:
        found = [JobSpec.from_json(json.dumps(spec)) for spec in specs.values() if spec]
    except SpecError as error:
        raise JobError(str(error)) from None
    return max(found, key=lambda spec: spec.created, default=None)


def list_names(cluster: JobHosts) -> Names:
    """Return the names of all jobs. Raises HostError if no host responds."""
    results = cluster.call_reachable(cluster.inventory.origins, ListJobNames())
    reached, silent = split_results(results)
    deleted = {name for answer in reached.values() for name in answer["deleted"]}
    jobs = dict.fromkeys(name for answer in reached.values() for name in answer["jobs"])
    return Names([name for name in jobs if name not in deleted], deleted, tuple(silent))


def is_named(job: str, name: str) -> bool:
    """Return True if ``job`` equals ``name``, with or without a numeric suffix."""
    return re.fullmatch(rf"{re.escape(name)}(\.[0-9]+)?", job) is not None


def _not_found_message(name: str, names: Names) -> str:
    """Build the error message for an unknown job, suggesting similar names."""
    start = "Start a job with `fab start-job --input '/path/*.txt'`."
    where = "on this cluster"
    if names.unreachable:
        where = f"on the reachable hosts ({format_list(names.unreachable)} did not respond)"
    if not name:
        return f"There are no jobs {where}. {start}"
    text = f"There is no job {name!r} {where}."
    if name in names.deleted:
        text += " It was deleted."
    similar = difflib.get_close_matches(name, names.jobs, SHOWN)
    similar += [job for job in reversed(names.jobs) if name in job and job not in similar]
    if similar:
        return f"{text} Did you mean {format_list(similar[:SHOWN], 'or')}?"
    latest = ", ".join(names.jobs[: -SHOWN - 1 : -1])
    return f"{text} Recent jobs: {latest}." if latest else f"{text} {start}"


def all_origins(cluster: JobHosts, spec: JobSpec) -> list[Host]:
    """Return all hosts that queue a job's splits.

    Raises JobError if any of them has been removed from the inventory, or has lost its driver in a
    change of mode.
    """
    hosts = cluster.origins(spec)
    if removed := set(spec.origins) - {host.name for host in hosts}:
        names = ", ".join(sorted(removed))
        cause = f"are no longer in the inventory ({names}). Add them back"
        if removed <= {host.name for host in cluster.inventory.hosts}:
            cause = f"no longer have a driver ({names}). Switch back to the mode that it ran in"
        raise JobError(
            f"Job {spec.name} depends on hosts that {cause}, or recount from scratch with "
            f"`fab start-job --replace --name {spec.name} --input ...`."
        )
    return hosts


def automatic_name(kind: str = "job") -> str:
    """Generate a unique job name from the current time and a random suffix."""
    suffix = "".join(secrets.choice(LETTERS) for _ in range(5))
    return f"{time.strftime(f'{kind}-%Y%m%d-%H%M%S')}-{suffix}"


def available_name(name: str, names: Names) -> str:
    """Return ``name``, with a numeric suffix added if a deleted job had the same name."""
    if name not in names.deleted:
        return name
    numbered = (f"{name}.{number}" for number in count(2))
    return next(n for n in numbered if n not in names.deleted and n not in names.jobs)
