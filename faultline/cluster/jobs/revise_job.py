"""Update an existing job by recounting files, retracting files or retrying failed splits.

Each origin receives a new revision of its manifest, the list of files that it counts. The first
origin owns the job, and decides the order of its revisions:

1. Read each origin's revision numbers, and plan a revision with a higher number.
2. Prepare it on the owner, and then on the other origins. A host refuses if its numbers have
   changed, so the plan cannot be out of date, and no two commands get the same number.
3. Activate it on the owner, which refuses if a later revision has been prepared. This commits it.
4. Activate it on the other origins. If the command is interrupted, their drivers or the next
   command do that.

A command that is refused plans again. Commands normally take turns, because they hold the lock on
the cluster's results. The order does not depend on that lock, which can expire, and which does not
stop the requests of a command that has been killed.

All of the hosts must take part, so these functions raise HostError if a request to any host fails.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import TypedDict, TypeVar

from faultline.cluster.jobs.count_again import recount_command, refuse_other_rules
from faultline.cluster.jobs.inputs.changed_files import (
    Changes,
    RevisionPlan,
    compare_files,
    counted_files,
)
from faultline.cluster.jobs.inputs.file_rows import count_items, paths_of
from faultline.cluster.jobs.inputs.plan_files import files_per_split
from faultline.cluster.jobs.job_lookup import (
    JobError,
    all_origins,
    list_names,
    replacement_of,
    require,
)
from faultline.cluster.jobs.options import input_patterns, option_conflicts
from faultline.cluster.jobs.options.input_patterns import format_globs
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.submission.steady_clocks import set_clocks
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.files.redaction import without_secrets
from faultline_common.reporting.result import Result
from faultline_common.wording import plural
from provision.clusters.exclusive import results_lock
from provision.connect.hosts import results_or_raise
from provision.inventory.schema import Host, Inventory
from provision.stored_results.guard import guarding
from wc.jobs.input_findings import Findings
from wc.jobs.spec import JobSpec
from wc.requests.job_requests import (
    ActivateJob,
    ConfirmJob,
    FindUnretractable,
    ListRetracted,
    PrepareRevision,
    ReadRevisions,
    RetryFailedSplits,
    ReviseReply,
    RevisionsReply,
)

#: How many times to plan a revision while other commands keep changing the job.
ATTEMPTS = 5

T = TypeVar("T")
PathsByOrigin = dict[str, list[str]]
OriginRevisions = dict[str, RevisionsReply]
Planner = Callable[[OriginRevisions], RevisionPlan]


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


def retract(cluster: JobHosts, name: str, pattern: str, warn: Callable[[str], None]) -> RevisedJob:
    """Retract the counts of all matching files. It is safe to retract a file again.

    Raises JobError if the job does not exist, no files match, or the counts cannot be retracted.
    """

    def plan_retraction(revisions: OriginRevisions) -> RevisionPlan:
        if skipped := sum(reply.skipped for reply in revisions.values()):
            raise JobError(
                f"Stream {spec.name} skipped {plural(skipped, 'file')}. The job was not changed. "
                f"Run `fab start-job --update --name {spec.name}` first to complete it."
            )

        counted, already_retracted = _matching_files(cluster, spec, pattern)
        if not any(counted.values()):
            globs = format_globs(pattern)
            if not any(already_retracted.values()):
                raise JobError(f"No file in job {spec.name} matches {globs}.")
            warn(f"The files that match {globs} have already been retracted from job {spec.name}.")

        changes = Changes(retracted=count_items(counted))
        return RevisionPlan(retracted=counted, added={}, changes=changes)

    with results_lock(cluster, warn):
        spec = _require_revisable(cluster, name)
        return revise(cluster, spec, plan_retraction)


def _matching_files(
    cluster: JobHosts, spec: JobSpec, pattern: str
) -> tuple[PathsByOrigin, PathsByOrigin]:
    """Return the counted files that match a pattern, and the retracted files that match it.

    If a glob is itself the name of one of the job's files, such as `a[1].txt`, it matches only that
    file, even if the file has been deleted or retracted. The names are only known after a search.
    """

    def search(globs: str) -> tuple[PathsByOrigin, PathsByOrigin]:
        replies = counted_files(cluster, spec, globs)
        counted = {origin: paths_of(reply.files) for origin, reply in replies.items()}

        revised = [cluster.inventory.host(name) for name in replies if replies[name].revision]
        request = ListRetracted(job=spec.name, patterns=without_secrets(globs).split("\n"))
        retracted = results_or_raise(cluster.call_each(revised, request))
        return counted, {origin: reply.paths for origin, reply in retracted.items()}

    counted, retracted = search(pattern)
    matching_paths = set(chain(*counted.values(), *retracted.values()))

    escaped_pattern = input_patterns.escape_literals(pattern, matching_paths)
    if escaped_pattern == pattern:
        return counted, retracted
    return search(escaped_pattern)


def update(
    cluster: JobHosts, request: JobRequest, warn: Callable[[str], None], *, force: bool = False
) -> RevisedJob:
    """Bring a job's counts up to date with new, changed and deleted files.

    No revision is created if nothing has changed.

    Raises JobError if the job does not exist or cannot be updated. Unless ``force`` is true, raises
    LastCopy if a whole directory of input is missing.
    """

    def plan_update(_: OriginRevisions) -> RevisionPlan:
        plan = compare_files(cluster, spec, Findings())
        guard.check(plan.risks, "The job was not changed.")
        return plan

    with guarding(cluster, force=force, warn=warn) as guard:
        spec = _require_revisable(cluster, request.name)
        refuse_other_rules(cluster.inventory, spec)
        if request.input and not input_patterns.is_same(request.input, spec.input):
            raise JobError(
                f"The input for job {spec.name} is {format_globs(spec.input)}, not "
                f"{format_globs(request.input)}. To update the job, run the command without "
                "--input."
            )
        option_conflicts.require_same_options(request, spec)
        option_conflicts.warn_of_ignored(request, spec, warn)
        return revise(cluster, spec, plan_update)


def retry_dead(inventory: Inventory, job: str) -> Result[RetryResult]:
    """Retry a job's failed splits. Raises HostError if any host or replica is unreachable."""
    with JobHosts(inventory) as cluster:
        spec = require(cluster, job)
        refuse_other_rules(inventory, spec)
        results = cluster.call_each(all_origins(cluster, spec), RetryFailedSplits(job=spec.name))

    replies = results_or_raise(results)
    revived = sum(reply.revived for reply in replies.values())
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
    return sorted({path for reply in replies for path in reply.replaced})


def _require_revisable(cluster: JobHosts, name: str) -> JobSpec:
    """Return a job's specification. Raises JobError if the job is missing or cannot be revised."""
    spec = require(cluster, name)
    if replacement := replacement_of(cluster, spec):
        raise JobError(
            f"Job {spec.name} is being replaced by job {replacement.name}, so the change would be "
            f"lost. Change job {replacement.name} instead, or remove it with `fab cancel-job` or "
            "`fab delete-job`."
        )
    if spec.tasks:
        raise JobError(
            f"Job {spec.name} is part of a map-reduce job, so its output cannot be updated. Run "
            "`fab map-reduce` again if the input files have changed."
        )
    return spec


def revise(cluster: JobHosts, spec: JobSpec, make_plan: Planner) -> RevisedJob:
    """Plan and apply a revision. Plan again if the job changes in the meantime."""
    for _ in range(ATTEMPTS):
        attempt = _Attempt(cluster, spec)
        try:
            return attempt.run(make_plan)
        except HostError:
            if spec.name in list_names(cluster).deleted:
                raise JobError(
                    f"Job {spec.name} was deleted or replaced while this command was running."
                ) from None
            if not attempt.was_overtaken():
                raise

    raise JobError(f"Other commands keep changing job {spec.name}. Run the command again.")


class _Attempt:
    """One attempt to revise a job, in the steps that this module's docstring lists."""

    def __init__(self, cluster: JobHosts, spec: JobSpec) -> None:
        self._cluster = cluster
        self._spec = spec
        self._origins = all_origins(cluster, spec)
        #: What each origin should report, if nothing but this attempt has changed the job.
        self._expected: OriginRevisions = {}

    def run(self, make_plan: Planner) -> RevisedJob:
        self._expected = self._read_revisions()
        self._finish_committed_revision()
        plan = make_plan(self._expected)

        # Even an empty revision completes a stream whose skipped files are gone, or brings along an
        # origin that has lost a revision.
        replies = self._expected.values()
        has_skipped_files = any(reply.skipped for reply in replies)
        origins_agree = len({reply.active for reply in replies}) == 1
        if plan.is_empty and origins_agree and not has_skipped_files:
            self._cluster.call_reachable(self._origins, ConfirmJob(job=self._spec.name))
            return RevisedJob(self._spec, plan.changes)

        _require_deltas(self._cluster.inventory, self._spec, plan)
        return RevisedJob(self._spec, self._apply(plan), plan.findings)

    def was_overtaken(self) -> bool:
        """Return True if something else has changed the job's revisions since `run` read them."""
        if not self._expected:
            return False
        try:
            return self._read_revisions() != self._expected
        except HostError:
            return False

    def _read_revisions(self) -> OriginRevisions:
        request = ReadRevisions(job=self._spec.name)
        return results_or_raise(self._cluster.call_each(self._origins, request))

    def _finish_committed_revision(self) -> None:
        """Activate the latest revision on the origins that another command has not reached."""
        latest = max(reply.active for reply in self._expected.values())
        for host in self._origins:
            reply = self._expected[host.name]
            if reply.active < reply.prepared == latest:
                self._activate(host, latest)

    def _apply(self, plan: RevisionPlan) -> Changes:
        """Prepare and activate a revision. Return its changes, including the numbers of splits."""
        revision = 1 + max(reply.prepared for reply in self._expected.values())

        replies = self._owner_first(lambda host: self._prepare(host, revision, plan))
        splits_to_retract = {origin: reply.retracts for origin, reply in replies.items()}
        _require_stored_counts(self._cluster, self._spec, splits_to_retract)
        splits_to_count = sum(reply.counted for reply in replies.values())
        if splits_to_count and self._spec.other_rules:
            raise JobError(
                "These files share a split with other files, which would have to be recounted, "
                f"but job {self._spec.name} was counted under other rules. The job was not "
                f"changed. Run `{recount_command(self._cluster.inventory, self._spec)}` first."
            )

        set_clocks(self._cluster)
        self._owner_first(lambda host: self._activate(host, revision))

        return replace(
            plan.changes,
            counted=splits_to_count,
            retracted_splits=count_items(splits_to_retract),
        )

    def _owner_first(self, work: Callable[[Host], T]) -> dict[str, T]:
        """Call `work` for the job's owner and, if that succeeds, for the other origins."""
        owner, *others = self._origins
        results = {owner.name: work(owner)}
        return results | results_or_raise(self._cluster.on_all(work, others))

    def _prepare(self, host: Host, revision: int, plan: RevisionPlan) -> ReviseReply:
        expected = self._expected[host.name]
        added_files = plan.added.get(host.name, [])
        request = PrepareRevision(
            job=self._spec.name,
            revision=revision,
            retracted=plan.retracted.get(host.name, []),
            files=added_files,
            share=files_per_split(added_files, self._spec.reading),
            planned_at=(expected.active, expected.prepared),
        )
        reply = self._cluster.call(host, request)
        expected.prepared = revision
        return reply

    def _activate(self, host: Host, revision: int) -> None:
        self._cluster.call(host, ActivateJob(job=self._spec.name, revision=revision))
        self._expected[host.name] = RevisionsReply(active=revision, prepared=revision, skipped=0)


def _require_deltas(inventory: Inventory, spec: JobSpec, plan: RevisionPlan) -> None:
    """Raise JobError if a plan retracts files from a job that only keeps its totals."""
    file_count = count_items(plan.retracted)
    if file_count and not spec.has_deltas:
        raise JobError(
            f"Cannot retract {plural(file_count, 'file')} from job {spec.name}, because "
            f"--commit {spec.commit} does not keep per-split counts. The job was not changed. "
            f"To recount from scratch, run `{recount_command(inventory, spec)} "
            f"--commit {spec.commit}`."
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
            "not changed. To recount from scratch, run "
            f"`{recount_command(cluster.inventory, spec)}`."
        )
