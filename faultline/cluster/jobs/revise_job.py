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
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypedDict

from faultline.cluster.jobs import input_patterns, job_request, missing_input, old_jobs
from faultline.cluster.jobs.input_patterns import format_globs
from faultline.cluster.jobs.job_lookup import JobError, all_origins, require
from faultline.cluster.jobs.plan_files import SIZE, assign_files, files_per_split, plan
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.files.redaction import without_secrets
from faultline_common.reporting.formats import format_inputs
from faultline_common.reporting.result import Result
from faultline_common.wording import plural
from provision.connect.hosts import results_or_raise
from provision.inventory.schema import Host, Inventory
from provision.stored_results.guard import Risk, guarding
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import JOB_OPTIONS
from wc.jobs.spec import JobSpec
from wc.requests import job_requests
from wc.requests.input_requests import FilesReply, ListFiles, Row

#: The number of leading row fields that identify a file version (path, size, mtime, compression).
VERSION = 4


@dataclass(frozen=True)
class Revision:
    """How many files and splits a revision affects.

    ``counted`` and ``retracted_splits`` refer to splits, and the other fields refer to files.
    ``maybe_changed`` counts the files that have a new inode but the same size and mtime.
    """

    new: int = 0
    changed: int = 0
    deleted: int = 0
    retracted: int = 0
    counted: int = 0
    retracted_splits: int = 0
    maybe_changed: int = 0

    @property
    def is_certain(self) -> bool:
        """True if at least one file has definitely changed."""
        return self != Revision(maybe_changed=self.maybe_changed)

    def summary(self, job: str) -> str:
        """Summarize the revision on one line."""
        if not (files := self._files()):
            return f"job {job}: no new, changed or deleted files"
        return (
            f"job {job}: {files} ({plural(self.counted, 'split')} to count, "
            f"{plural(self.retracted_splits, 'split')} to retract)"
        )

    def outdated_warning(self, job: str) -> str:
        """Return the warning that a job's files have changed since they were counted."""
        verb = "is" if self.is_certain else "may be"
        return (
            f"Job {job} {verb} out of date ({self._files()}). Run "
            f"`fab start-job --name {job} --update` to count only the changes. To delete the job "
            "and recount from scratch, use --replace instead of --update."
        )

    def _files(self) -> str:
        counts = {
            "new file": self.new,
            "changed file": self.changed,
            "possibly changed file": self.maybe_changed,
            "deleted file": self.deleted,
            "retracted file": self.retracted,
        }
        return ", ".join(plural(count, noun) for noun, count in counts.items() if count)


@dataclass
class RevisionPlan:
    """The files that each origin has counted, and the ones that it must retract and add."""

    counted: dict[str, FilesReply]
    retracted: dict[str, list[str]]
    added: dict[str, list[Row]]
    changes: Revision
    risks: Sequence[Risk] = ()

    @property
    def is_empty(self) -> bool:
        # If the origins' revisions differ, an earlier attempt was interrupted and must be finished.
        revisions = {answer["revision"] for answer in self.counted.values()}
        return not _sum(self.retracted) and not _sum(self.added) and len(revisions) == 1


class RetryResult(TypedDict):
    """The result of retrying a job's failed splits."""

    #: The name of the job.
    job: str
    #: The number of failed splits that were queued again.
    revived: int


Retried = RetryResult  # the name in earlier releases


def retract(cluster: JobHosts, name: str, pattern: str) -> tuple[JobSpec, Revision, Findings]:
    """Retract the counts of all matching files.

    Raises JobError if the job does not exist, no files match, or the counts cannot be retracted.
    """
    spec = _require_revisable(cluster, name)
    counted = _files(cluster, spec, pattern)
    paths = {row[0] for answer in counted.values() for row in answer["files"]}
    # The name of a deleted file, such as `a[1].txt`, must not be treated as a glob.
    if (exact := input_patterns.escape_literals(pattern, paths)) != pattern:
        counted = _files(cluster, spec, exact)
    retracted = {origin: [row[0] for row in answer["files"]] for origin, answer in counted.items()}
    planned = RevisionPlan(counted, retracted, {}, Revision(retracted=_sum(retracted)))
    if planned.is_empty:
        raise JobError(f"No file in job {spec.name} matches {format_globs(pattern)}.")
    return spec, _revise(cluster, spec, planned), Findings()


def update(
    cluster: JobHosts,
    request: job_request.JobRequest,
    warn: Callable[[str], None],
    *,
    force: bool = False,
) -> tuple[JobSpec, Revision, Findings]:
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
    job_request.require_same_options(request, spec)
    job_request.warn_of_ignored(request, spec, warn)
    findings = Findings()
    with guarding(cluster, force=force, warn=warn) as guard:
        planned = compare_files(cluster, spec, findings)
        if findings.utf16:
            old_jobs.require_utf16_support(spec, planned.counted)
        guard.check(planned.risks, "The job was not changed.")
        changes = _revise(cluster, spec, planned)
    added = {row[0] for rows in planned.added.values() for row in rows}
    return spec, changes, findings.about(added)


def retry_dead(inventory: Inventory, job: str) -> Result[RetryResult]:
    """Retry a job's failed splits. Raises HostError if any host or replica is unreachable."""
    with JobHosts(inventory) as cluster:
        spec = require(cluster, job)
        name, hosts = spec.name, all_origins(cluster, spec)
        results = cluster.call_each(hosts, job_requests.RetryFailedSplits(job=name))
    revived = sum(answer["revived"] for answer in results_or_raise(results).values())
    text = f"Job {name} has no failed splits."
    if revived:
        text = (
            f"Retrying {plural(revived, 'failed split')} in job {name}. "
            f"Run `fab start-job --name {name}` to follow the job's progress."
        )
    return Result(RetryResult(job=name, revived=revived), [text])


def maybe_replaced(cluster: JobHosts, spec: JobSpec) -> list[str]:
    """List the job's files that may have changed despite having the same size and mtime."""
    answers = _files(cluster, spec).values()
    return sorted({path for answer in answers for path in answer.get("replaced", ())})


def compare_files(cluster: JobHosts, spec: JobSpec, findings: Findings) -> RevisionPlan:
    """Compare the files that a job counted with the files now on disk."""
    counted = _files(cluster, spec)
    if spec.stream:
        old_jobs.require_stream_updates(spec, counted)
    is_watched = spec.stream and spec.stream.watch
    # Hosts that were added later, or that did not watch the directory, cannot add their own files.
    hosts = cluster.origins(spec)[: 1 if is_watched and not spec.shared else None]
    on_disk = plan(
        cluster, spec.input, spec.reading, spec.shared, findings, none_ok=True, origins=hosts
    )
    if is_watched:  # filter out the files that a --watch stream ignores
        ignored = {path for answer in counted.values() for path in answer.get("ignored", ())}
        on_disk = {o: [row for row in rows if row[0] not in ignored] for o, rows in on_disk.items()}
    # With shared files, a single listing covers all origins.
    shared = spec.shared
    owner = {
        row[0] if shared else (origin, row[0]): (origin, row)
        for origin, answer in counted.items()
        for row in answer["files"]
    }
    replaced = {(o, path) for o, answer in counted.items() for path in answer.get("replaced", ())}
    retracted: dict[str, list[str]] = {origin: [] for origin in counted}
    added: dict[str, list[Row]] = {origin: [] for origin in counted}
    new_shared: list[Row] = []
    present: dict[str, set[str]] = {origin: set() for origin in counted}
    changed = maybe_changed = 0
    for origin, rows in on_disk.items():
        for row in rows:
            holder, before = owner.get(row[0] if shared else (origin, row[0]), (origin, None))
            if before is None:
                (new_shared if shared else added[origin]).append(row)
                continue
            present[holder].add(row[0])
            is_changed = before[:VERSION] != row[:VERSION]
            if is_changed or (holder, row[0]) in replaced:
                changed += is_changed
                maybe_changed += not is_changed
                retracted[holder].append(row[0])
                added[holder].append(row)
    deleted = 0
    for origin, answer in counted.items():
        for row in answer["files"]:
            if row[0] not in present[origin]:
                deleted += 1
                retracted[origin].append(row[0])
    new = len(new_shared) + _sum(added) - changed - maybe_changed
    # Give new files to the host that watched the directory, because it reports them as skipped
    # until it has counted them.
    counting = spec.origins[:1] if is_watched else sorted(counted)
    new_shared.sort(key=lambda row: (-row[SIZE], row[0]))
    for origin, rows in assign_files(new_shared, counting).items():
        added[origin] += rows
    changes = Revision(new=new, changed=changed, deleted=deleted, maybe_changed=maybe_changed)
    vanished = {
        origin: set(retracted[origin]) - _moved_files(answer["files"], added)
        for origin, answer in counted.items()
    }
    risks = missing_input.emptied_directories(spec, vanished, present)
    return RevisionPlan(counted, retracted, added, changes, risks)


def _moved_files(counted: list[Row], added: dict[str, list[Row]]) -> set[str]:
    """Return the counted paths whose size and mtime reappear in an added file, as after `mv`."""
    versions = {tuple(row[SIZE:VERSION]) for rows in added.values() for row in rows}
    return {row[0] for row in counted if tuple(row[SIZE:VERSION]) in versions}


def _sum(lists: dict[str, list[Any]]) -> int:
    return sum(map(len, lists.values()))


def _files(cluster: JobHosts, spec: JobSpec, globs: str = "") -> dict[str, FilesReply]:
    """Return the files that the job counted on each host, optionally filtered by globs."""
    request = ListFiles(job=spec.name, input=without_secrets(globs))
    return results_or_raise(cluster.call_each(all_origins(cluster, spec), request))


def _require_revisable(cluster: JobHosts, name: str) -> JobSpec:
    spec = require(cluster, name)
    if spec.tasks:
        raise JobError(
            f"Job {spec.name} is part of a map-reduce job, so its output cannot be updated. Run "
            "`fab map-reduce` again if the input files have changed."
        )
    return spec


def _revise(cluster: JobHosts, spec: JobSpec, planned: RevisionPlan) -> Revision:
    if planned.is_empty:
        return planned.changes
    if (files := _sum(planned.retracted)) and not spec.has_deltas:
        raise JobError(
            f"Cannot retract {plural(files, 'file')} from job {spec.name}, because "
            f"--commit {spec.commit} does not keep per-split counts. The job was not changed. "
            f"To recount from scratch, run `{_recount_command(spec)} --commit {spec.commit}`."
        )
    revision = max(answer["revision"] for answer in planned.counted.values()) + 1

    def prepare(host: Host) -> job_requests.ReviseReply:
        rows = planned.added.get(host.name, [])
        request = job_requests.PrepareRevision(
            job=spec.name,
            revision=revision,
            retracted=planned.retracted.get(host.name, []),
            files=rows,
            share=files_per_split(rows, spec.reading),
        )
        return cluster.call(host, request)

    hosts = all_origins(cluster, spec)
    prepared = results_or_raise(cluster.on_all(prepare, hosts))
    retracts = {origin: answer["retracts"] for origin, answer in prepared.items()}
    _require_counts(cluster, spec, retracts)
    results_or_raise(
        cluster.call_each(hosts, job_requests.ActivateJob(job=spec.name, revision=revision))
    )
    counted = sum(answer["counted"] for answer in prepared.values())
    return replace(planned.changes, counted=counted, retracted_splits=_sum(retracts))


def _require_counts(cluster: JobHosts, spec: JobSpec, retracts: dict[str, list[int]]) -> None:
    """Raise JobError if a split cannot be retracted because its counts have been lost.

    Compaction merges the counts of many splits into one total. A split can only be subtracted from
    that total if some host still stores the split's individual counts.
    """
    if not _sum(retracts):
        return
    request = job_requests.FindUnretractable(job=spec.name, splits=retracts)
    lacking = results_or_raise(cluster.call_each(cluster.inventory.hosts, request))
    lost = sum(
        len(set.intersection(*(set(answer[origin]) for answer in lacking.values())))
        for origin in retracts
    )
    if lost:
        raise JobError(
            f"Cannot retract {plural(lost, 'compacted split')} from job {spec.name}, because "
            "every host that archived the per-split counts has since been replaced. The job was "
            f"not changed. To recount from scratch, run `{_recount_command(spec)}`."
        )


def _recount_command(spec: JobSpec) -> str:
    """Return the command that recounts a job from scratch."""
    inputs = format_inputs(without_secrets(spec.input))
    command = f"fab start-job --replace --name {spec.name} {inputs}"
    for name, value in job_request.reading_options(spec).items():
        if value not in (None, JOB_OPTIONS[name].default) or (name == "column" and spec.by_field):
            command += f" --{name.replace('_', '-')} {shlex.quote(value)}"
    return command
