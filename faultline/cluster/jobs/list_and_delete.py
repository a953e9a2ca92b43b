"""List the cluster's jobs, and delete jobs from the hosts."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import TypedDict

from faultline.cluster.jobs.job_lookup import JobError, require, with_replacement
from faultline.cluster.jobs.progress.job_queries import job_state, unanswered
from faultline.cluster.jobs.progress.job_state import ENDED, JobState
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline_common.reporting.formats import columns, format_age, format_size
from faultline_common.reporting.result import Result, Verbatim, reasons
from faultline_common.wording import plural
from provision.connect.hosts import split_results
from provision.inventory.schema import Inventory
from provision.stored_results.guard import guarding
from wc.jobs.spec import other_rules_note
from wc.protocol.host_state import HostState, ListedJob
from wc.requests.job_requests import DeleteJobs, DeleteReply, JobsReply, ListJobs


class JobListEntry(TypedDict):
    """One entry in the job list."""

    #: The name of the job.
    name: str
    #: `enqueueing`, `counting`, `converging` or `publishing` while the job runs, and then
    #: `complete` or `incomplete`.
    state: str
    #: The state as it is shown to people, such as `counting` or `streaming for 5 of 60 s`.
    headline: str
    #: True if the result is saved on a host's disk, and would survive a crash of every host. None
    #: if the hosts do not report this, as for a solution.
    saved: bool | None
    #: When the job was created, as a Unix time.
    created: float
    #: The number of seconds since the job was created.
    age: float
    #: The number of input files. For a stream, these are the files that have been counted.
    files: int
    #: The size of those files in bytes.
    bytes: int
    #: The number of distinct words, or None until the results for those files are published.
    words: int | None
    #: How many bytes of Redis memory the job uses, by host.
    memory: dict[str, int]
    #: The unreachable hosts, whose input is not included in `files` and `bytes`.
    without: list[str]


@dataclass(frozen=True)
class Listing:
    """A cluster's jobs, newest first. ``unreachable`` maps host names to errors."""

    jobs: list[JobListEntry]
    unreachable: dict[str, str]
    origins: dict[str, list[str]]
    """The origins of each job."""
    states: dict[str, JobState] = field(default_factory=dict)


class Jobs(TypedDict):
    """The cluster's jobs."""

    #: The jobs, newest first.
    jobs: list[JobListEntry]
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


def jobs(inventory: Inventory) -> Result[Jobs]:
    """Return the cluster's jobs. The command fails if any host does not respond."""
    with ReplicaReader(inventory) as cluster:
        listing = list_jobs(cluster)
    answer = Jobs(jobs=listing.jobs, unreachable=listing.unreachable)
    return Result(answer, _format_listing(listing), failed=reasons(listing.unreachable))


def list_jobs(cluster: JobHosts) -> Listing:
    """List all jobs. Raises HostError if no host responds."""
    results = cluster.call_reachable(cluster.inventory.replicas, ListJobs())
    replies, _ = split_results(results)
    now = time.time()

    entries = []
    states = {}
    for name, reports in _reports_by_job(replies).items():
        answers = {host: _host_state(result, reports.get(host)) for host, result in results.items()}
        if job := job_state(name, answers):
            entries.append(_list_entry(job, reports, now))
            states[name] = job

    entries.sort(key=lambda entry: entry["created"], reverse=True)
    errors = {host: error.reason for host, error in results.items() if isinstance(error, HostError)}
    origins = {name: list(job.origins) for name, job in states.items()}
    return Listing(entries, errors, origins, states)


def last_change(job: JobState) -> float:
    """Return the Unix time at which a job was last counted, or found to be up to date.

    A revision finishes again whenever Redis has lost its data, so the first time is what matters.
    The last time is used if retried splits may have been counted since, or no host knows the first.
    """
    outcomes = job.outcomes.values()
    times = [outcome.first.ended for outcome in outcomes if outcome.first.ended]
    if not times or job.stats.get("failures"):
        times = [outcome.ended for outcome in outcomes]

    for report in job.reports.values():
        times.append(report.created)
        if isinstance(report, ListedJob):
            times.append(report.confirmed)
    return max(times)


def _reports_by_job(replies: Mapping[str, JobsReply]) -> dict[str, dict[str, ListedJob]]:
    """Regroup the hosts' lists as {job: {host: report}}, without jobs that any host has deleted."""
    deleted = {name for reply in replies.values() for name in reply.deleted}
    reports: dict[str, dict[str, ListedJob]] = {}
    for host, reply in replies.items():
        for report in reply.jobs:
            if report.name not in deleted:
                reports.setdefault(report.name, {})[host] = report
    return reports


def _host_state(reply: JobsReply | HostError, report: ListedJob | None) -> HostState:
    """Convert what a host said about one job to the format that `job_state` expects."""
    if isinstance(reply, HostError):
        return unanswered(reply)
    return HostState(host=reply.host, reachable=True, job=report)


def _list_entry(job: JobState, reports: Mapping[str, ListedJob], now: float) -> JobListEntry:
    """Return a job's state as `fab jobs` reports it, with the sizes from the hosts' lists."""
    created = next(iter(reports.values())).created
    inputs = _input_sizes(job, reports)
    unknown_inputs = [host for host in job.origins if host not in inputs]
    return {
        "name": job.name,
        "state": job.state,
        "headline": job.headline,
        "saved": job.saved,
        "created": created,
        "age": now - created,
        "files": sum(files for files, _ in inputs.values()),
        "bytes": sum(size for _, size in inputs.values()),
        "words": job.extent["distinct"] if job.extent else None,
        "memory": {host: report.memory for host, report in reports.items()},
        "without": unknown_inputs,
    }


def _input_sizes(job: JobState, reports: Mapping[str, ListedJob]) -> dict[str, tuple[int, int]]:
    """Return the number and size of each origin's files, unless they are unknown."""
    sizes: dict[str, tuple[int, int]] = {}
    for report in reports.values():  # the other hosts report on an origin that has been removed
        sizes |= report.former
    for host, report in reports.items():
        if host in job.origins and host not in job.substitutes:
            sizes[host] = (report.files, report.bytes)
    return sizes


def _format_listing(listing: Listing) -> Iterator[str]:
    if listing.jobs:
        yield from _job_table(listing)
    elif listing.unreachable:
        yield "There are no jobs on the reachable hosts."
    else:
        yield "No jobs yet. Start one with `fab start-job --input '/path/*.txt'`."

    for job in listing.states.values():
        if job.is_stopped and job.ended:
            yield other_rules_note(job.name)
    for host, reason in listing.unreachable.items():
        yield f"{host} is unreachable, so its files are left out of these totals: {reason}"


def _job_table(listing: Listing) -> list[str]:
    """Format a line for each job. Nothing is cut off, however long a name is."""
    table = [["job", "state", "files", "bytes", "words", "age", "memory"]]
    for job in listing.jobs:
        unknown_part = " + ?" if job["without"] else ""
        table.append(
            [
                job["name"],
                job["headline"],
                f"{job['files']:,}{unknown_part}",
                f"{format_size(job['bytes'])}{unknown_part}",
                "-" if job["words"] is None else f"{job['words']:,}",
                format_age(job["age"]),
                format_size(max(job["memory"].values())),
            ]
        )
    return [Verbatim(line) for line in columns(table, "<<>>>>>")]


def delete_job(
    inventory: Inventory, job: str, *, running: bool = False, dry_run: bool = False
) -> Result[DeletedJobs]:
    """Delete a finished job, or cancel an unfinished job if ``running`` is true.

    Raises JobError if the job does not exist or is in the wrong state.
    """
    with JobHosts(inventory) as cluster:
        spec = require(cluster, job)
        if running:
            spec = with_replacement(cluster, spec)
        listing = list_jobs(cluster)
        # A job that is still starting is not listed yet.
        listing.origins.setdefault(spec.name, list(spec.origins))
        if running:
            require_running(listing, spec.name)
        else:
            require_ended(listing, spec.name)

        if dry_run:
            return _report_dry_run([spec.name])
        verb = "canceled and deleted" if running else "deleted"
        return _delete_and_report(cluster, listing, [spec.name], verb)


def delete_old(
    inventory: Inventory,
    older_than: float | None,
    all_but: int | None,
    warn: Callable[[str], None],
    *,
    dry_run: bool,
) -> Result[DeletedJobs]:
    """Delete the finished jobs that have not been counted or updated for ``older_than`` seconds.

    The newest ``all_but`` jobs are always kept. Either limit can be None, and is then not applied.
    """
    # The guard's lock keeps a job from being revised after it has been selected.
    with JobHosts(inventory) as cluster, guarding(cluster, force=False, warn=warn, dry_run=dry_run):
        listing = list_jobs(cluster)
        candidates = listing.jobs[all_but:]  # The newest jobs are listed first.
        names = [job["name"] for job in candidates if job["state"] in ENDED]
        if older_than is not None:
            cutoff = time.time() - older_than
            names = [name for name in names if last_change(listing.states[name]) < cutoff]

        if dry_run:
            return _report_dry_run(names)
        return _delete_and_report(cluster, listing, names, "deleted")


def require_ended(listing: Listing, name: str) -> None:
    """Raise JobError if a job cannot be deleted because it has not finished."""
    state = _listed_state(listing, name)
    if state not in ENDED:
        raise JobError(
            f"Job {name} is still {state}. Run `fab cancel-job --job {name}` to stop and delete it."
        )


def require_running(listing: Listing, name: str) -> None:
    """Raise JobError if a job cannot be canceled because it has already finished."""
    state = _listed_state(listing, name)
    if state in ENDED:
        raise JobError(
            f"Job {name} has already finished ({state}). Run `fab delete-job --job {name}` to "
            "delete it."
        )


def _listed_state(listing: Listing, name: str) -> str:
    """Return a job's state, which is "starting" if the job is not listed yet."""
    states = {job["name"]: job["state"] for job in listing.jobs}
    return states.get(name, "starting")


def _report_dry_run(names: list[str]) -> Result[DeletedJobs]:
    answer = DeletedJobs(deleted=[], jobs=names, later={})
    return Result(answer, [f"would delete {_format_job_names(names)}"])


def _delete_and_report(
    cluster: JobHosts, listing: Listing, names: list[str], verb: str
) -> Result[DeletedJobs]:
    """Delete the named jobs. ``verb`` says in the output what was done, such as "deleted"."""
    postponed = delete(cluster, listing, names) if names else {}

    lines = [f"{verb} {_format_job_names(names)}"]
    for host, reason in postponed.items():
        lines.append(f"The deletion on {host} is postponed until the host recovers: {reason}")
    return Result(DeletedJobs(deleted=names, jobs=names, later=postponed), lines)


def _format_job_names(names: list[str]) -> str:
    """Return a phrase like `2 jobs: books, tweets`."""
    count = plural(len(names), "job")
    return f"{count}: {', '.join(names)}" if names else count


def delete(cluster: JobHosts, listing: Listing, names: list[str]) -> dict[str, str]:
    """Delete jobs on all hosts, and return {host: reason} for hosts where deletion is deferred.

    Raises HostError if the deletion fails on every host.
    """
    request = DeleteJobs(origins={name: listing.origins[name] for name in names})
    # A host without a replica of its own can still have a saved result.
    results = cluster.call_reachable(cluster.inventory.hosts, request)

    postponed = {}
    for host, result in results.items():
        if reason := _why_postponed(result):
            postponed[host] = reason
    return postponed


def _why_postponed(result: DeleteReply | HostError) -> str:
    """Return the error from a host or from its replica, or "" if the deletion succeeded."""
    if isinstance(result, HostError):
        return result.reason
    return result.replica
