"""`fab start-job --replace`: count from scratch, in place of a finished job.

The new job is stored under a name of its own (see job_lookup.py), so both jobs can exist for a
moment. The old job is only deleted once the new one has started on every host.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace

from faultline.cluster.jobs import job_lookup, list_and_delete, missing_input, submit_job
from faultline.cluster.jobs.job_lookup import Names
from faultline.cluster.jobs.job_request import JobRequest, require_valid_name
from faultline.cluster.jobs.plan_files import files_by_origin
from faultline.cluster.jobs.submit_job import Submission, SubmittedJob
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.files.redaction import without_secrets
from faultline_common.reporting.result import Listener, reasons
from provision.connect.hosts import split_results
from provision.stored_results.guard import Risk, guarding
from wc.jobs.input_findings import Findings
from wc.jobs.spec import JobSpec
from wc.requests.input_requests import ListFiles, Row
from wc.requests.job_requests import DeleteJobs


def replace_job(
    cluster: JobHosts,
    request: JobRequest,
    begun: Callable[[str], None],
    listener: Listener,
    *,
    force: bool = False,
) -> SubmittedJob:
    """Start a job as `submit` does, and then delete the finished job that had its name, if any.

    Raises JobError if the old job is still running, or LastCopy if the guard refuses.
    """
    require_valid_name(request.name)
    with guarding(cluster, force=force, warn=listener.warn) as guard:
        old = job_lookup.find(cluster, request.name)
        if old is None:
            return submit_job.submit(cluster, request, begun, listener.say)
        listing = list_and_delete.list_jobs(cluster)
        list_and_delete.require_state(listing, old.name, running=False)

        findings = Findings()
        shares = files_by_origin(cluster, request, listener.say, findings)
        risks = _unseen_field(request, findings) + _missing_files(cluster, old, request, shares)
        guard.check(risks, f"Job {old.name} was not replaced.")

        names = job_lookup.list_names(cluster)
        names = replace(names, deleted=names.deleted | {old.name})
        request = replace(request, name=job_lookup.available_name(request.name, names))
        job = submit_job.encode(cluster.inventory, request, shares, findings, listener.say)
        del shares  # free the memory, since there may be millions of files
        _launch_or_withdraw(cluster, job, names)
        begun(job.spec.name)
        postponed = list_and_delete.delete(cluster, listing, [old.name])

    listener.say(f"job {old.name}: deleted, recounting from scratch")
    for host, reason in postponed.items():
        listener.say(f"The deletion on {host} is postponed until the host recovers: {reason}")
    return SubmittedJob(job.spec, attached=False, findings=findings)


def _unseen_field(request: JobRequest, findings: Findings) -> list[Risk]:
    """Report a field that planning did not find, for which the job may be refused at its end."""
    if not findings.keys or findings.has_field or findings.has_column:
        return []
    cause = (
        f"None of the first records has a value for {request.reading.column!r}, so the new job may"
        " count nothing."
    )
    return [Risk(cause, "Choose the field to count with --column.")]


def _missing_files(
    cluster: JobHosts, old: JobSpec, request: JobRequest, shares: Mapping[str, list[Row]]
) -> list[Risk]:
    """Report the old job's input that a host no longer has, although the new globs match it.

    Planning refuses a glob that matches no shared files, but a host need not have files of its own.
    """
    if request.shared or old.stream or old.tasks:
        return []
    list_files = ListFiles(job=old.name, input=without_secrets(request.input))
    replies, errors = split_results(cluster.call_each(cluster.origins(old), list_files))
    if errors:
        cause = f"Cannot tell whether the input of job {old.name} still exists. {reasons(errors)}"
        return [Risk(cause, "Fix the problem and try again.")]
    counted = {host: _paths(reply["files"]) for host, reply in replies.items()}
    planned = {host: _paths(rows) for host, rows in shares.items()}
    return missing_input.emptied_directories(old, counted, planned)


def _paths(rows: list[Row]) -> list[str]:
    return [path for path, *_ in rows]


def _launch_or_withdraw(cluster: JobHosts, job: Submission, names: Names) -> None:
    """Start a job on every host, or else delete it, so that it cannot hide the old job."""
    spec = job.spec
    try:
        submit_job.launch(cluster, job, names)
    except (HostError, KeyboardInterrupt):
        with suppress(HostError):  # the first error is the one to report
            started = job_lookup.find(cluster, spec.name)
            if started and started.created == spec.created:  # not another controller's job
                deletion = DeleteJobs(origins={spec.name: list(spec.origins)})
                cluster.call_each(cluster.inventory.hosts, deletion)
        raise
