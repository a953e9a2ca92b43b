"""Update an existing job by recounting files, retracting files or retrying failed splits.

Each host receives a new revision of its manifest, the list of files that it counts. Like a new job,
the revision is first prepared on all hosts and then activated.

A changed file stays on the same host, so a single manifest both retracts its old splits and adds
its new ones. Even after an interruption, each file's counts are therefore entirely old or entirely
new. Rerunning the command completes the revision.

All of the hosts must take part, so these functions raise HostError if a request to any host fails.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TypedDict

from faultline.cluster.jobs import old_jobs
from faultline.cluster.jobs.inputs.changed_files import (
    Changes,
    RevisionPlan,
    compare_files,
    counted_files,
)
from faultline.cluster.jobs.inputs.file_rows import all_rows, count_items, paths_of
from faultline.cluster.jobs.inputs.plan_files import files_per_split
from faultline.cluster.jobs.job_lookup import JobError, all_origins, require
from faultline.cluster.jobs.options import input_patterns, option_conflicts
from faultline.cluster.jobs.options.input_patterns import format_globs
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.submission.steady_clocks import set_clocks
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.files.redaction import without_secrets
from faultline_common.reporting.formats import format_inputs
from faultline_common.reporting.result import Result
from faultline_common.wording import plural
from provision.connect.hosts import results_or_raise
from provision.inventory.schema import Host, Inventory
from provision.stored_results.guard import guarding
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import JOB_OPTIONS
from wc.jobs.spec import JobSpec
from wc.requests.input_requests import FilesReply
from wc.requests.job_requests import (
    ActivateJob,
    FindUnretractable,
    PrepareRevision,
    RetryFailedSplits,
    ReviseReply,
)
from wc.requests.word_count_request import option_name


@dataclass(frozen=True)
class RevisedJob:
    """A job whose revision the hosts have accepted."""

    spec: JobSpec
    changes: Changes
    #: What the hosts noticed about the files that the revision adds.
    findings: Findings = field(default_factory=Findings)


class RetryResult(TypedDict):
    """The result of retrying a job's failed splits."""

    #: The name of the job.
    job: str
    #: The number of failed splits that were queued again.
    revived: int


Retried = RetryResult  # the name in earlier releases


def retract(cluster: JobHosts, name: str, pattern: str) -> RevisedJob:
    """Retract the counts of all matching files.

    Raises JobError if the job does not exist, no files match, or the counts cannot be retracted.
    """
    spec = _require_revisable(cluster, name)
    matches = _matching_files(cluster, spec, pattern)

    retracted = {origin: paths_of(reply["files"]) for origin, reply in matches.items()}
    changes = Changes(retracted=count_items(retracted))
    plan = RevisionPlan(counted=matches, retracted=retracted, added={}, changes=changes)
    if plan.is_empty:
        raise JobError(f"No file in job {spec.name} matches {format_globs(pattern)}.")

    return RevisedJob(spec, _apply(cluster, spec, plan))


def _matching_files(cluster: JobHosts, spec: JobSpec, pattern: str) -> dict[str, FilesReply]:
    """Return each origin's list of the counted files that match a pattern.

    If a glob is itself the name of a counted file, such as `a[1].txt`, it matches only that file,
    even if the file has been deleted. Those names are only known after a first search.
    """
    matches = counted_files(cluster, spec, pattern)
    matching_paths = {path for reply in matches.values() for path in paths_of(reply["files"])}

    escaped_pattern = input_patterns.escape_literals(pattern, matching_paths)
    if escaped_pattern == pattern:
        return matches
    return counted_files(cluster, spec, escaped_pattern)


def update(
    cluster: JobHosts, request: JobRequest, warn: Callable[[str], None], *, force: bool = False
) -> RevisedJob:
    """Bring a job's counts up to date with new, changed and deleted files.

    No revision is created if nothing has changed.

    Raises JobError if the job does not exist or cannot be updated. Unless ``force`` is true, raises
    LastCopy if a whole directory of input is missing.
    """
    spec = _require_revisable(cluster, request.name)
    if request.input and not input_patterns.is_same(request.input, spec.input):
        raise JobError(
            f"The input for job {spec.name} is {format_globs(spec.input)}, not "
            f"{format_globs(request.input)}. To update the job, run the command without --input."
        )
    option_conflicts.require_same_options(request, spec)
    option_conflicts.warn_of_ignored(request, spec, warn)

    findings = Findings()
    with guarding(cluster, force=force, warn=warn) as guard:
        plan = compare_files(cluster, spec, findings)
        if findings.utf16:
            old_jobs.require_utf16_support(spec, plan.counted)
        guard.check(plan.risks, "The job was not changed.")
        changes = _apply(cluster, spec, plan)

    added_paths = set(paths_of(all_rows(plan.added)))
    return RevisedJob(spec, changes, findings.about(added_paths))


def retry_dead(inventory: Inventory, job: str) -> Result[RetryResult]:
    """Retry a job's failed splits. Raises HostError if any host or replica is unreachable."""
    with JobHosts(inventory) as cluster:
        spec = require(cluster, job)
        results = cluster.call_each(all_origins(cluster, spec), RetryFailedSplits(job=spec.name))

    replies = results_or_raise(results)
    revived = sum(reply["revived"] for reply in replies.values())
    if revived:
        message = (
            f"Retrying {plural(revived, 'failed split')} in job {spec.name}. "
            f"Run `fab start-job --name {spec.name}` to follow the job's progress."
        )
    else:
        message = f"Job {spec.name} has no failed splits."
    return Result(RetryResult(job=spec.name, revived=revived), [message])


def maybe_replaced(cluster: JobHosts, spec: JobSpec) -> list[str]:
    """List the job's files that may have changed despite having the same size and mtime."""
    replies = counted_files(cluster, spec).values()
    return sorted({path for reply in replies for path in reply.get("replaced", ())})


def _require_revisable(cluster: JobHosts, name: str) -> JobSpec:
    """Return a job's specification. Raises JobError if the job is missing or cannot be revised."""
    spec = require(cluster, name)
    if spec.tasks:
        raise JobError(
            f"Job {spec.name} is part of a map-reduce job, so its output cannot be updated. Run "
            "`fab map-reduce` again if the input files have changed."
        )
    return spec


def _apply(cluster: JobHosts, spec: JobSpec, plan: RevisionPlan) -> Changes:
    """Prepare and activate a revision. Return its changes, including the numbers of splits."""
    if plan.is_empty:
        return plan.changes
    _require_deltas(spec, plan)

    def prepare(host: Host) -> ReviseReply:
        added_files = plan.added.get(host.name, [])
        request = PrepareRevision(
            job=spec.name,
            revision=plan.next_revision,
            retracted=plan.retracted.get(host.name, []),
            files=added_files,
            share=files_per_split(added_files, spec.reading),
        )
        return cluster.call(host, request)

    origins = all_origins(cluster, spec)
    replies = results_or_raise(cluster.on_all(prepare, origins))
    splits_to_retract = {origin: reply["retracts"] for origin, reply in replies.items()}
    _require_stored_counts(cluster, spec, splits_to_retract)

    set_clocks(cluster)
    activation = ActivateJob(job=spec.name, revision=plan.next_revision)
    results_or_raise(cluster.call_each(origins, activation))

    return replace(
        plan.changes,
        counted=sum(reply["counted"] for reply in replies.values()),
        retracted_splits=count_items(splits_to_retract),
    )


def _require_deltas(spec: JobSpec, plan: RevisionPlan) -> None:
    """Raise JobError if a plan retracts files from a job that only keeps its totals."""
    file_count = count_items(plan.retracted)
    if file_count and not spec.has_deltas:
        raise JobError(
            f"Cannot retract {plural(file_count, 'file')} from job {spec.name}, because "
            f"--commit {spec.commit} does not keep per-split counts. The job was not changed. "
            f"To recount from scratch, run `{_recount_command(spec)} --commit {spec.commit}`."
        )


def _require_stored_counts(
    cluster: JobHosts, spec: JobSpec, splits_by_origin: dict[str, list[int]]
) -> None:
    """Raise JobError if a split cannot be retracted because its counts have been lost.

    Compaction merges the counts of many splits into one total. A split can only be subtracted from
    that total if some host still stores the split's individual counts.
    """
    if not any(splits_by_origin.values()):
        return

    request = FindUnretractable(job=spec.name, splits=splits_by_origin)
    replies = results_or_raise(cluster.call_each(cluster.inventory.hosts, request))

    lost_count = 0
    for origin in splits_by_origin:
        missing_on_each_host = [set(reply[origin]) for reply in replies.values()]
        missing_everywhere = set.intersection(*missing_on_each_host)
        lost_count += len(missing_everywhere)

    if lost_count:
        raise JobError(
            f"Cannot retract {plural(lost_count, 'compacted split')} from job {spec.name}, because "
            "every host that archived the per-split counts has since been replaced. The job was "
            f"not changed. To recount from scratch, run `{_recount_command(spec)}`."
        )


def _recount_command(spec: JobSpec) -> str:
    """Return the command that recounts a job from scratch."""
    inputs = format_inputs(without_secrets(spec.input))
    command = f"fab start-job --replace --name {spec.name} {inputs}"

    for name, value in option_conflicts.reading_options(spec).items():
        is_default = value is None or value == JOB_OPTIONS[name].default
        # Without --column, the files would be read as plain text, so even "text" must be passed.
        selects_field = name == "column" and spec.by_field
        if selects_field or not is_default:
            command += f" {option_name(name)} {shlex.quote(value)}"
    return command
