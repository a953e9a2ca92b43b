"""Make sure that a result is on a disk before a command reports success.

People delete their input as soon as a command succeeds, so at least one host must have saved the
result by then (wc/transfer/saved_result.py). The only exception is `durability = "none"`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from faultline.cluster.jobs.job_lookup import IncompleteJobError
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.result import reasons
from provision.connect.hosts import split_results
from provision.inventory.schema import Host
from wc.protocol import holdings
from wc.protocol.holdings import Holdings, Version
from wc.requests.replica_requests import ListResults

Replies = Mapping[str, Holdings | HostError]


def require_saved(cluster: JobHosts, job: JobState) -> JobState:
    """Return a finished job's state once its result is saved, or raise IncompleteJobError.

    A driver has normally saved the result already. The hosts are only asked to do so now if that
    driver has failed or become unreachable, or if the result has changed since it finished.
    """
    if not (job.awaits_saving or _may_have_changed_since_saving(job)):
        return job

    if why := save_revision(cluster, cluster.inventory.replicas, job.name, job.revision or 0):
        raise unsaved_error(job.name, why)
    return replace(job, is_known_saved=True)


def _may_have_changed_since_saving(job: JobState) -> bool:
    """Return True if a retry, a recount or another revision came between two hosts' outcomes."""
    if not (job.complete and job.saved):
        return False
    return len({outcome.state for outcome in job.outcomes.values()}) > 1


def unsaved_error(job: str, why: str) -> IncompleteJobError:
    return IncompleteJobError(
        f"Job {job} is not complete, because no host can save its result. {why} Keep the input and "
        f"fix the problem. The job then finishes automatically (see `fab status --job {job}`)."
    )


def save_revision(cluster: JobHosts, hosts: Iterable[Host], job: str, revision: int) -> str:
    """Have the hosts save a job's complete result. If none of them can, return the reasons."""
    if not _saves_results(cluster):
        return ""

    replies = cluster.call_each(hosts, ListResults(save=True, job=job))
    return _why_not_saved(replies, job, [revision, 0])  # with no failed splits


def save_finished(cluster: JobHosts, hosts: Iterable[Host], jobs: Iterable[str]) -> str:
    """Have the hosts save those jobs that are finished on their replicas, like `save_revision`."""
    if not _saves_results(cluster):
        return ""

    replies = cluster.call_each(hosts, ListResults(save=True))
    reports, _ = split_results(replies)
    if not any(report.served or not report.errors for report in reports.values()):
        return _errors(replies)  # no replica could be read, so we cannot tell what has finished

    finished = holdings.newest(report.served for report in reports.values())
    failures = (_why_not_saved(replies, job, finished[job]) for job in jobs if job in finished)
    return next(filter(None, failures), "")


def _saves_results(cluster: JobHosts) -> bool:
    return cluster.inventory.redis.durability != "none"


def _why_not_saved(replies: Replies, job: str, version: Version) -> str:
    reports, _ = split_results(replies)
    if any(report.saved.get(job, []) >= version for report in reports.values()):
        return ""
    return _errors(replies)


def _errors(replies: Replies) -> str:
    errors = {}
    for host, reply in replies.items():
        error = reply.reason if isinstance(reply, HostError) else " ".join(reply.errors)
        errors[host] = error or "The result has changed, or the host does not save it."
    return reasons(errors)
