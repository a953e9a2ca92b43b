"""`fab start-job --replace`: count from scratch, in place of a finished job.

The new job is stored under a name of its own (see job_lookup.py), so both jobs exist side by
side. The hosts delete the old job once the new one is complete (wc/driver/replacement.py).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from faultline.cluster.jobs import job_lookup, list_and_delete
from faultline.cluster.jobs.inputs import input_notes, missing_input
from faultline.cluster.jobs.inputs.file_rows import FilesByHost, paths_of
from faultline.cluster.jobs.inputs.plan_files import files_by_origin
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.submission import submit_job
from faultline.cluster.jobs.submission.submit_job import SubmittedJob
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.files.redaction import without_secrets
from faultline_common.reporting.result import Listener, reasons
from provision.connect.hosts import split_results
from provision.stored_results.guard import Risk, guarding
from wc.jobs.input_findings import Findings
from wc.jobs.spec import JobSpec, ReplacedJob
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
    """Start a job as `submit` does, which will replace the finished job with its name, if any.

    An earlier replacement that has failed is deleted. Raises JobError if the old job or such a
    replacement is still running, or LastCopy if the guard refuses.
    """
    job_lookup.require_valid_name(request.name)
    with guarding(cluster, force=force, warn=listener.warn) as guard:
        old_job = job_lookup.find(cluster, request.name)
        if old_job is None:
            return submit_job.submit(cluster, request, on_start, listener.say)

        _refuse_unfinished_replacement(cluster, old_job)
        all_jobs = list_and_delete.list_jobs(cluster)
        if not old_job.other_rules:  # Such a job has nothing to wait for.
            list_and_delete.require_ended(all_jobs, old_job.name)
        failed_attempt = job_lookup.replacement_of(cluster, old_job)
        if failed_attempt:
            list_and_delete.require_ended(all_jobs, failed_attempt.name)

        # A job that counts nothing would be complete too, and would replace the old counts.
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
        replaced = ReplacedJob(old_job.name, old_job.created)
        submission.spec = replace(submission.spec, replaces=replaced)

        if failed_attempt:
            list_and_delete.delete(cluster, all_jobs, [failed_attempt.name])
        submit_job.launch(cluster, submission, names.unreachable, on_start)
    return SubmittedJob(submission.spec, attached=False, findings=findings)


def conclude(cluster: JobHosts, new_job: JobSpec, listener: Listener, *, is_complete: bool) -> None:
    """Finish deleting the job that ``new_job`` has replaced, or say that the old job was kept.

    Most hosts would only learn of the deletion a moment later, after the user's next command.
    """
    if new_job.replaces is None:
        return

    old_job = job_lookup.replaced_by(cluster, new_job)
    if old_job is None:
        return
    if is_complete:
        deletion = DeleteJobs(origins={old_job.name: list(old_job.origins)})
        cluster.call_reachable(cluster.inventory.hosts, deletion)
    else:
        listener.say(f"Job {old_job.name} was not replaced, and keeps its counts.")


def _refuse_unfinished_replacement(cluster: JobHosts, job: JobSpec) -> None:
    """Raise JobError if a job has yet to replace an older one, which would be left behind."""
    if original := job_lookup.replaced_by(cluster, job):
        raise job_lookup.JobError(
            f"Job {job.name} has not replaced job {original.name} yet. To start that replacement "
            f"again, use --name {original.name}."
        )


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

    counted = {host: paths_of(reply.files) for host, reply in replies.items()}
    remaining = {host: paths_of(rows) for host, rows in new_files.items()}
    return missing_input.emptied_directories(old_job, counted, remaining)
