"""`fab start-job --replace`: count from scratch, in place of a finished job.

The new job is stored under a name of its own (see job_lookup.py), so both jobs can exist for a
moment. The old job is only deleted once the new one has started on every host.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from faultline.cluster.jobs import job_lookup, list_and_delete
from faultline.cluster.jobs.inputs import input_notes, missing_input
from faultline.cluster.jobs.inputs.file_rows import FilesByHost, paths_of
from faultline.cluster.jobs.inputs.plan_files import files_by_origin
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.submission import submit_job
from faultline.cluster.jobs.submission.submit_job import Submission, SubmittedJob
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.files.redaction import without_secrets
from faultline_common.reporting.result import Listener, reasons
from provision.connect.hosts import split_results
from provision.stored_results.guard import Risk, guarding
from wc.jobs.input_findings import Findings
from wc.jobs.spec import JobSpec
from wc.requests.input_requests import ListFiles
from wc.requests.job_requests import DeleteJobs


def replace_job(
    cluster: JobHosts,
    request: JobRequest,
    on_start: Callable[[str], None],
    listener: Listener,
    *,
    force: bool = False,
) -> SubmittedJob:
    """Start a job as `submit` does, and then delete the finished job that had its name, if any.

    Raises JobError if the old job is still running, or LastCopy if the guard refuses.
    """
    job_lookup.require_valid_name(request.name)
    with guarding(cluster, force=force, warn=listener.warn) as guard:
        old_job = job_lookup.find(cluster, request.name)
        if old_job is None:
            return submit_job.submit(cluster, request, on_start, listener.say)

        all_jobs = list_and_delete.list_jobs(cluster)
        list_and_delete.require_ended(all_jobs, old_job.name)

        # Make sure that the new job has something to count before giving up the old counts.
        findings = Findings()
        files = files_by_origin(cluster, request, listener.say, findings)
        risks = _risk_of_absent_field(request, findings)
        risks += _risk_of_missing_files(cluster, old_job, request, files)
        guard.check(risks, f"Job {old_job.name} was not replaced.")

        names = job_lookup.list_names(cluster)
        new_request = _renamed_request(request, old_job, names)
        submission = submit_job.build_submission(
            cluster.inventory, new_request, files, findings, listener.say
        )
        del files  # Free the memory, since there may be millions of files.
        _launch_or_withdraw(cluster, submission, names.unreachable)
        on_start(submission.spec.name)

        postponed = list_and_delete.delete(cluster, all_jobs, [old_job.name])

    listener.say(f"job {old_job.name}: deleted, recounting from scratch")
    for host, reason in postponed.items():
        listener.say(f"The deletion on {host} is postponed until the host recovers: {reason}")
    return SubmittedJob(submission.spec, attached=False, findings=findings)


def _renamed_request(
    request: JobRequest, old_job: JobSpec, names: job_lookup.JobNames
) -> JobRequest:
    """Return the request with the name that it would get if the old job were already deleted."""
    names_after_deletion = replace(names, deleted=names.deleted | {old_job.name})
    return replace(request, name=job_lookup.available_name(request.name, names_after_deletion))


def _risk_of_absent_field(request: JobRequest, findings: Findings) -> list[Risk]:
    """Report a field that planning did not find, for which the job may be refused at its end."""
    if not input_notes.is_field_unseen(findings):
        return []

    cause = (
        f"None of the first records has a value for {request.reading.column!r}, so the new job may"
        " count nothing."
    )
    return [Risk(cause, "Choose the field to count with --column.")]


def _risk_of_missing_files(
    cluster: JobHosts, old_job: JobSpec, request: JobRequest, new_files: FilesByHost
) -> list[Risk]:
    """Return a risk if a directory that the old job counted has lost all of its files.

    Only the files that the new job's globs match are considered. Shared files are not checked,
    because planning already refuses a glob that matches none of them.
    """
    if request.shared or old_job.stream or old_job.tasks:
        return []

    list_files = ListFiles(job=old_job.name, input=without_secrets(request.input))
    replies, errors = split_results(cluster.call_each(cluster.origins(old_job), list_files))
    if errors:
        cause = (
            f"Cannot tell whether the input of job {old_job.name} still exists. {reasons(errors)}"
        )
        return [Risk(cause, "Fix the problem and try again.")]

    counted = {host: paths_of(reply["files"]) for host, reply in replies.items()}
    remaining = {host: paths_of(rows) for host, rows in new_files.items()}
    return missing_input.emptied_directories(old_job, counted, remaining)


def _launch_or_withdraw(
    cluster: JobHosts, submission: Submission, unreachable: Sequence[str]
) -> None:
    """Start a job on every host, or else delete it, so that it cannot hide the old job."""
    try:
        submit_job.launch(cluster, submission, unreachable)
    except (HostError, KeyboardInterrupt):
        with suppress(HostError):  # The first error is the one to report.
            _withdraw(cluster, submission.spec)
        raise


def _withdraw(cluster: JobHosts, spec: JobSpec) -> None:
    """Delete a partly started job, unless the job with its name belongs to another controller."""
    stored = job_lookup.find(cluster, spec.name)
    if stored and stored.created == spec.created:
        deletion = DeleteJobs(origins={spec.name: list(spec.origins)})
        cluster.call_each(cluster.inventory.hosts, deletion)
