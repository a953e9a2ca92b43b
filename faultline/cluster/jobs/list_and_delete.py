"""List the cluster's jobs, and delete jobs from the hosts."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TypedDict

from faultline.cluster.jobs.job_lookup import JobError, require
from faultline.cluster.jobs.progress.job_state import (
    ENDED,
    JobState,
    job_state,
    state_label,
    unanswered,
)
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline_common.reporting.formats import format_age, format_size
from faultline_common.reporting.result import Result, reasons
from faultline_common.wording import plural
from provision.connect.hosts import split_results
from provision.inventory.schema import Inventory
from wc.protocol.replies import HostState, ListedJob, blank_state
from wc.requests.job_requests import DeleteJobs, JobsReply, ListJobs


class JobRow(TypedDict):
    """One entry in the job list."""

    #: The name of the job.
    name: str
    #: `enqueueing`, `counting`, `converging` or `publishing` while the job runs, and then
    #: `complete` or `incomplete`.
    state: str
    #: True if the result is saved on a host's disk, and would survive a crash of every host. None
    #: if the hosts run a version that does not report this.
    saved: bool | None
    #: When the job was created, as a Unix time.
    created: float
    #: The number of seconds since the job was created.
    age: float
    #: The number of input files.
    files: int
    #: The size of the input in bytes.
    bytes: int
    #: The number of distinct words, or None until the results are published.
    words: int | None
    #: How many bytes of Redis memory the job uses, by host.
    memory: dict[str, int]
    #: The unreachable hosts, whose input is not included in `files` and `bytes`.
    without: list[str]


@dataclass(frozen=True)
class Listing:
    """A cluster's jobs, newest first. ``unreachable`` maps host names to errors."""

    jobs: list[JobRow]
    unreachable: dict[str, str]
    origins: dict[str, list[str]]
    """The origins of each job."""


class Jobs(TypedDict):
    """The cluster's jobs."""

    #: The jobs, newest first.
    jobs: list[JobRow]
    #: The error for each host that did not respond.
    unreachable: dict[str, str]


class DeletedJobs(TypedDict):
    """The result of deleting or canceling jobs."""

    #: The names of the jobs that were deleted. Empty in a dry run.
    deleted: list[str]
    #: The names of the selected jobs, even in a dry run.
    jobs: list[str]
    #: The reason for each host that cannot delete the jobs now. It deletes them when it recovers.
    later: dict[str, str]


Deleted = DeletedJobs  # the name in earlier releases


def jobs(inventory: Inventory) -> Result[Jobs]:
    with ReplicaReader(inventory) as cluster:
        listing = list_jobs(cluster)
    answer = Jobs(jobs=listing.jobs, unreachable=listing.unreachable)
    return Result(answer, _text(listing), failed=reasons(listing.unreachable))


def list_jobs(cluster: JobHosts) -> Listing:
    """List all jobs. Raises HostError if no host responds."""
    results = cluster.call_reachable(cluster.inventory.replicas, ListJobs())
    reached, _ = split_results(results)
    by_job: dict[str, dict[str, ListedJob]] = {}
    for host, answer in reached.items():
        for job in answer["jobs"]:
            by_job.setdefault(job["name"], {})[host] = job
    deleted = {name for answer in reached.values() for name in answer["deleted"]}
    errors = {host: a.reason for host, a in results.items() if isinstance(a, HostError)}
    listing, now = Listing([], errors, {}), time.time()
    for name, by_host in by_job.items():
        answers = {host: _answer(a, by_host.get(host)) for host, a in results.items()}
        if name not in deleted and (state := job_state(name, answers)):
            listing.jobs.append(_job(state, by_host, now))
            listing.origins[name] = list(state.origins)
    listing.jobs.sort(key=lambda job: -job["created"])
    return listing


def _answer(answer: JobsReply | HostError, job: ListedJob | None) -> HostState:
    """Convert a host's response for one job to the format that `job_state` expects."""
    if isinstance(answer, HostError):
        return unanswered(answer)
    return {**blank_state(), "host": answer["host"], "reachable": True, "job": job}


def _job(state: JobState, by_host: dict[str, ListedJob], now: float) -> JobRow:
    created = next(iter(by_host.values()))["created"]
    words = [job["extent"]["distinct"] for job in by_host.values() if job["extent"]]
    inputs = {
        host: size for job in by_host.values() for host, size in job.get("former", {}).items()
    }
    for host, job in by_host.items():
        if host in state.origins and host not in state.cut_off:
            inputs[host] = job["files"], job["bytes"]
    return {
        "name": state.name,
        "state": state.state,
        "saved": state.saved,
        "created": created,
        "age": now - created,
        "files": sum(files for files, _ in inputs.values()),
        "bytes": sum(size for _, size in inputs.values()),
        "words": max(words, default=None),
        "memory": {host: job["memory"] for host, job in by_host.items()},
        "without": [host for host in state.origins if host not in inputs],
    }


def _text(listing: Listing) -> Iterator[object]:
    if listing.jobs:
        yield _table(listing)
    elif listing.unreachable:
        yield "There are no jobs on the reachable hosts."
    else:
        yield "No jobs yet. Start one with `fab start-job --input '/path/*.txt'`."
    for host, reason in listing.unreachable.items():
        yield f"{host} is unreachable, so its files are left out of these totals: {reason}"


def _table(listing: Listing) -> object:
    # rich is slow to import, and only text output needs it.
    from rich import box  # noqa: PLC0415
    from rich.table import Table  # noqa: PLC0415

    table = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), pad_edge=False, show_edge=False)
    table.add_column("job", no_wrap=True, overflow="ignore")
    table.add_column("state", no_wrap=True)
    for column in ("files", "bytes", "words", "age", "memory"):
        table.add_column(column, justify="right", no_wrap=True)
    for job in listing.jobs:
        table.add_row(
            job["name"],
            state_label(job["state"], job["saved"]),
            f"{job['files']:,}{' + ?' if job['without'] else ''}",
            f"{format_size(job['bytes'])}{' + ?' if job['without'] else ''}",
            "-" if job["words"] is None else f"{job['words']:,}",
            format_age(job["age"]),
            format_size(max(job["memory"].values())),
        )
    return table


def delete_job(
    inventory: Inventory, job: str, *, running: bool = False, dry_run: bool = False
) -> Result[DeletedJobs]:
    """Delete a finished job, or cancel an unfinished job if ``running`` is true.

    Raises JobError if the job does not exist or is in the wrong state.
    """
    with JobHosts(inventory) as cluster:
        name = (spec := require(cluster, job)).name
        listing = list_jobs(cluster)
        # a job that is still starting is not listed yet
        listing.origins.setdefault(name, list(spec.origins))
        require_state(listing, name, running=running)
        done = "canceled and deleted" if running else "deleted"
        return _delete_and_report(cluster, listing, [name], "" if dry_run else done)


def delete_old(
    inventory: Inventory, older_than: float | None, all_but: int | None, *, dry_run: bool
) -> Result[DeletedJobs]:
    """Delete finished jobs more than ``older_than`` seconds old, except the newest ``all_but``."""
    with JobHosts(inventory) as cluster:
        listing = list_jobs(cluster)
        finished = [job for job in listing.jobs[all_but:] if job["state"] in ENDED]
        names = [job["name"] for job in finished if older_than is None or job["age"] > older_than]
        return _delete_and_report(cluster, listing, names, "" if dry_run else "deleted")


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


def _delete_and_report(
    cluster: JobHosts, listing: Listing, names: list[str], done: str
) -> Result[DeletedJobs]:
    """Delete the named jobs.

    ``done`` is the verb to use in the output, such as "deleted". If it is empty, this is a dry run.
    """
    later = delete(cluster, listing, names) if done and names else {}
    jobs = plural(len(names), "job") + (f": {', '.join(names)}" if names else "")
    lines = [f"{done or 'would delete'} {jobs}"]
    for host, why in later.items():
        lines.append(f"The deletion on {host} is postponed until the host recovers: {why}")
    return Result(DeletedJobs(deleted=names if done else [], jobs=names, later=later), lines)


def delete(cluster: JobHosts, listing: Listing, names: list[str]) -> dict[str, str]:
    """Delete jobs on all hosts, and return {host: reason} for hosts where deletion is deferred.

    Raises HostError if the deletion fails on every host.
    """
    request = DeleteJobs(origins={name: listing.origins[name] for name in names})
    # A host without a replica of its own can still have a saved result.
    results = cluster.call_reachable(cluster.inventory.hosts, request)
    later = {n: a.reason if isinstance(a, HostError) else a["replica"] for n, a in results.items()}
    return {name: reason for name, reason in later.items() if reason}
