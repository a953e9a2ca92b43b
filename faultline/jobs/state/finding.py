"""Look up a job on the hosts by name."""

from __future__ import annotations

import json

from faultline.jobs.state import job_names
from faultline.jobs.state.job_names import JobError, Names
from faultline.wc_client.hosts import HostError, JobHosts
from provision.inventory.model import Host
from wc.jobs.spec import JobSpec, SpecError
from wc.requests.job_requests import ReadSpec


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
    names = job_names.ask(cluster)
    later = job_names.successor(name, names)
    return (_find(cluster, later) if later else None), names


def _find(cluster: JobHosts, name: str) -> JobSpec | None:
    results = cluster.call_reachable(cluster.inventory.origins, ReadSpec(job=name))
    specs = [spec for spec in results.values() if not isinstance(spec, HostError) and spec]
    try:
        found = [JobSpec.from_json(json.dumps(spec)) for spec in specs]
    except SpecError as error:
        raise JobError(str(error)) from None
    return max(found, key=lambda spec: spec.created, default=None)


def require(cluster: JobHosts, name: str = "") -> JobSpec:
    """Return a job's specification, as ``find`` does. Raises JobError if there is none."""
    spec, names = look_up(cluster, name)
    if spec is None:
        assert names is not None  # set if no job was found  # noqa: S101
        raise JobError(job_names.not_found_message(name, names))
    return spec


def all_origins(cluster: JobHosts, spec: JobSpec) -> list[Host]:
    """Return all hosts that queue a job's splits.

    Raises JobError if any of them has been removed from the inventory.
    """
    hosts = cluster.origins(spec)
    if removed := set(spec.origins) - {host.name for host in hosts}:
        raise JobError(
            f"Job {spec.name} depends on hosts that are no longer in the inventory "
            f"({', '.join(sorted(removed))}). Add them back, or recount from scratch with "
            f"`fab start-job --replace --name {spec.name} --input ...`."
        )
    return hosts
