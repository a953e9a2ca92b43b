"""Fetch the cluster's job list and delete jobs from the hosts."""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import TypedDict

from faultline.jobs.state.job_names import JobError
from faultline.jobs.state.job_state import ENDED, JobState, job_state, unanswered
from faultline.wc_client.hosts import HostError, JobHosts
from wc.core.records import HostState, ListedJob
from wc.requests.job_requests import DeleteJobs, JobsReply, ListJobs


class JobRow(TypedDict):
    """One entry in the job list.

    - ``created`` and ``age``: a Unix timestamp, and the seconds elapsed since then.
    - ``words``: the number of distinct words, or None until the results are published.
    - ``memory``: the job's Redis memory usage on each host, in bytes.
    - ``without``: unreachable hosts, whose input is not included in ``files`` and ``bytes``.
    """

    name: str
    state: str
    created: float
    age: float
    files: int
    bytes: int
    words: int | None
    memory: dict[str, int]
    without: list[str]


@dataclass(frozen=True)
class Listing:
    """A cluster's jobs, newest first. ``unreachable`` maps host names to errors."""

    jobs: list[JobRow]
    unreachable: dict[str, str]
    origins: dict[str, list[str]]
    """The origins of each job."""


def ask(cluster: JobHosts) -> Listing:
    """List all jobs. Raises HostError if no host responds."""
    results = cluster.call_reachable(cluster.inventory.replicas, ListJobs())
    reached = {name: a for name, a in results.items() if not isinstance(a, HostError)}
    by_job: dict[str, dict[str, ListedJob]] = {}
    for host, answer in reached.items():
        for job in answer["jobs"]:
            by_job.setdefault(job["name"], {})[host] = job
    deleted = {name for answer in reached.values() for name in answer["deleted"]}
    states = {
        name: job_state(name, {host: _answer(a, by_host.get(host)) for host, a in results.items()})
        for name, by_host in by_job.items()
        if name not in deleted
    }
    now = time.time()
    jobs = [_job(state, by_job[name], now) for name, state in states.items() if state]
    return Listing(
        sorted(jobs, key=lambda job: -float(job["created"])),
        {name: a.reason for name, a in results.items() if isinstance(a, HostError)},
        {name: list(state.origins) for name, state in states.items() if state},
    )


def _answer(answer: JobsReply | HostError, job: ListedJob | None) -> HostState:
    """Convert a host's response for one job to the format that `job_state` expects."""
    return unanswered(answer) if isinstance(answer, HostError) else {"reachable": True, "job": job}


def _job(state: JobState, by_host: dict[str, ListedJob], now: float) -> JobRow:
    created = next(iter(by_host.values()))["created"]
    words = [extent["distinct"] for job in by_host.values() if (extent := job.get("extent"))]
    return {
        "name": state.name,
        "state": state.state,
        "created": created,
        "age": now - float(created),
        "files": sum(job["files"] for host, job in by_host.items() if host in state.origins),
        "bytes": sum(job["bytes"] for host, job in by_host.items() if host in state.origins),
        "words": max(words, default=None),
        "memory": {host: job["memory"] for host, job in by_host.items()},
        "without": [host for host in state.origins if host not in by_host],
    }


def choose(listing: Listing, older_than: float | None, all_but: int | None) -> list[str]:
    """Select the finished jobs that are more than ``older_than`` seconds old.

    The newest ``all_but`` jobs are never selected.
    """
    jobs = listing.jobs if all_but is None else listing.jobs[all_but:]
    old = [job for job in jobs if older_than is None or job["age"] > older_than]
    return [job["name"] for job in old if job["state"] in ENDED]


def require_state(listing: Listing, name: str, *, running: bool) -> None:
    """Raise JobError on an attempt to delete a running job or cancel a finished job."""
    state = next((job["state"] for job in listing.jobs if job["name"] == name), "starting")
    if not running and state not in ENDED:
        raise JobError(
            f"Job {name} is still {state}. Run `fab cancel-job --job {name}` to stop and delete it."
        )
    if running and state in ENDED:
        raise JobError(
            f"Job {name} has already finished ({state}). Run `fab delete-job --job {name}` to "
            "delete it."
        )


def delete(cluster: JobHosts, listing: Listing, names: list[str]) -> dict[str, str]:
    """Delete jobs on all hosts, and return {host: reason} for hosts where deletion is deferred.

    Raises HostError if the deletion fails on every host.
    """
    request = DeleteJobs(origins={name: listing.origins[name] for name in names})
    results = cluster.call_reachable(cluster.inventory.replicas, request)
    later = {n: a.reason if isinstance(a, HostError) else a["replica"] for n, a in results.items()}
    return {name: reason for name, reason in later.items() if reason}
