"""Revise a job's files: retract some, or count those that changed.

Every origin gets the next revision of its manifest, in two steps as when a job starts: prepare on
all origins, then activate on all. A changed file stays with its origin: one manifest retracts its
old splits and adds the new ones. So an interrupted revision leaves the counts of every file either
old or new, and the same command completes it.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from faultline.jobs.planning import input_patterns
from faultline.jobs.planning.deal_files import SIZE, Row, assign_files, files_per_split
from faultline.jobs.planning.input_patterns import format_globs
from faultline.jobs.planning.plan_files import plan
from faultline.jobs.planning.specifying import JobRequest
from faultline.jobs.state.finding import all_origins, require
from faultline.jobs.state.job_names import JobError
from faultline.wc_client.hosts import Answer, JobHosts
from provision.connect.hosts import results_or_raise
from provision.inventory.model import Host
from provision.reporting.formats import format_inputs, format_list, plural
from wc.core.files.links import without_secrets
from wc.jobs.spec import JobSpec

#: Number of a row's first items that tell a file's versions apart: path, size, mtime, compression.
VERSION = 4


@dataclass(frozen=True)
class Revision:
    """The changes of a revision: numbers of files, and of splits to count and to retract.

    ``maybe_changed``: files of the same size and time, whose inode has changed.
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
        """False if there is no change, or none but those that may be none."""
        return self != Revision(maybe_changed=self.maybe_changed)


def retract(cluster: JobHosts, name: str, pattern: str) -> tuple[JobSpec, Revision]:
    """Retract the counts of the files that match. Raises JobError, HostError."""
    spec = require(cluster, name)
    _require_revisable(spec)
    counted = _files(cluster, spec, pattern)
    paths = {row[0] for answer in counted.values() for row in answer["files"]}
    if (exact := input_patterns.among(pattern, paths)) != pattern:  # as for a deleted `a[1].txt`
        counted = _files(cluster, spec, exact)
    retracted = {origin: [row[0] for row in answer["files"]] for origin, answer in counted.items()}
    # An interrupted revision may be active on the origins of these files, and not on the others.
    if not any(retracted.values()) and len(_revisions(counted)) == 1:
        raise JobError(f"No file in job {spec.name} matches {format_globs(pattern)}.")
    return spec, _revise(cluster, spec, counted, retracted, {}, Revision(retracted=_sum(retracted)))


def update(cluster: JobHosts, request: JobRequest) -> tuple[JobSpec, Revision]:
    """Count files that are new or changed, retract those changed or deleted.

    If nothing changed, no revision is made. Raises JobError, HostError.
    """
    spec = require(cluster, request.name)
    _require_revisable(spec)
    if request.input and not input_patterns.is_same(request.input, spec.input):
        raise JobError(
            f"The input for job {spec.name} is {format_globs(spec.input)}, not "
            f"{format_globs(request.input)}. Omit --input to update the job."
        )
    counted, retracted, added, changes = _compare(cluster, spec)
    return spec, _revise(cluster, spec, counted, retracted, added, changes)


def changes_since(cluster: JobHosts, spec: JobSpec) -> Revision:
    """Return how many files are new, changed or deleted since the job's count. Raises HostError."""
    *_, changes = _compare(cluster, spec)
    return changes


def maybe_replaced(cluster: JobHosts, spec: JobSpec) -> list[str]:
    """Return the files that may have changed since they were counted, though their size and time
    are the same. Raises HostError."""
    answers = _files(cluster, spec).values()
    return sorted({path for answer in answers for path in answer.get("replaced", ())})


def _compare(
    cluster: JobHosts, spec: JobSpec
) -> tuple[dict[str, Answer], dict[str, list[str]], dict[str, list[Row]], Revision]:
    """Compare a job's counted files with those on disk.

    Returns the counted files, those to retract and those to add, each by origin, and the numbers of
    changes. Raises HostError.
    """
    counted = _files(cluster, spec)
    if spec.stream and (
        earlier := [host for host, answer in counted.items() if "replaced" not in answer]
    ):
        raise JobError(
            f"Cannot update stream {spec.name}, because the version of faultline on "
            f"{format_list(earlier)} is too old. Run `fab provision` to upgrade it."
        )
    on_disk = plan(cluster, spec.input, spec.tokenizer, spec.shared, spec.errors, none_ok=True)
    on_disk = _belonging(spec, counted, on_disk)
    # With shared files, the only listing has the files of all origins.
    shared = spec.shared
    owner = {
        row[0] if shared else (origin, row[0]): (origin, row)
        for origin, answer in counted.items()
        for row in answer["files"]
    }
    # A host of an earlier version does not look for replaced files.
    replaced = {(o, path) for o, answer in counted.items() for path in answer.get("replaced", ())}
    retracted: dict[str, list[str]] = {origin: [] for origin in counted}
    added: dict[str, list[Row]] = {origin: [] for origin in counted}
    new_shared: list[Row] = []
    present: set[tuple[str, str]] = set()
    changed = maybe_changed = 0
    for origin, rows in on_disk.items():
        for row in rows:
            holder, before = owner.get(row[0] if shared else (origin, row[0]), (origin, None))
            if before is None:
                (new_shared if shared else added[origin]).append(row)
                continue
            present.add((holder, row[0]))
            is_changed = before[:VERSION] != row[:VERSION]
            if is_changed or (holder, row[0]) in replaced:
                changed += is_changed
                maybe_changed += not is_changed
                retracted[holder].append(row[0])
                added[holder].append(row)
    deleted = 0
    for origin, answer in counted.items():
        for row in answer["files"]:
            if (origin, row[0]) not in present:
                deleted += 1
                retracted[origin].append(row[0])
    new = len(new_shared) + _sum(added) - changed - maybe_changed
    # The host that watched a folder lists the files that it left out, until it counts them.
    counting = spec.origins[:1] if _watches(spec) else sorted(counted)
    for origin, rows in _deal(new_shared, counting).items():
        added[origin] += rows
    changes = Revision(new=new, changed=changed, deleted=deleted, maybe_changed=maybe_changed)
    return counted, retracted, added, changes


def _watches(spec: JobSpec) -> bool:
    return bool(spec.stream and spec.stream.watch)


def _belonging(
    spec: JobSpec, counted: dict[str, Answer], on_disk: dict[str, list[Row]]
) -> dict[str, list[Row]]:
    """Leave out the files that a stream which watches a folder ignores."""
    if not _watches(spec):
        return on_disk
    ignored = {path for answer in counted.values() for path in answer.get("ignored", ())}
    watcher = spec.origins[0]  # without shared files, the others have folders of their own
    return {
        origin: [row for row in rows if row[0] not in ignored]
        for origin, rows in on_disk.items()
        if spec.shared or origin == watcher
    }


def _deal(rows: list[Row], origins: Sequence[str]) -> dict[str, list[Row]]:
    return assign_files(sorted(rows, key=lambda row: (-row[SIZE], row[0])), origins)


def _sum(lists: dict[str, list[Any]]) -> int:
    return sum(map(len, lists.values()))


def _revisions(counted: dict[str, Answer]) -> set[int]:
    return {answer["revision"] for answer in counted.values()}


def _files(cluster: JobHosts, spec: JobSpec, globs: str = "") -> dict[str, Answer]:
    """Return each origin's counted files: all, or those that match. Raises HostError."""
    globs = without_secrets(globs)
    stdin = None if input_patterns.fits_argument(globs) else json.dumps(globs)
    # A host of an earlier version refuses --stdin; it would take `--input -` for a glob.
    words = ["--stdin"] if stdin else ["--input", globs] if globs else []
    return results_or_raise(
        cluster.on_all(
            lambda host: cluster.ask(host, "files", "--job", spec.name, *words, stdin=stdin),
            all_origins(cluster, spec),
        )
    )


def _require_revisable(spec: JobSpec) -> None:
    if spec.tasks:
        raise JobError(
            f"Job {spec.name} is part of a map-reduce job, so its output cannot be updated. Run "
            "`fab map-reduce` again if the input files have changed."
        )


def _revise(
    cluster: JobHosts,
    spec: JobSpec,
    counted: dict[str, Answer],
    retracted: dict[str, list[str]],
    added: dict[str, list[Row]],
    changes: Revision,
) -> Revision:
    revisions = _revisions(counted)
    if not _sum(retracted) and not _sum(added) and len(revisions) == 1:
        return changes
    _require_deltas(spec, _sum(retracted))
    revision = max(revisions) + 1

    def prepare(host: Host) -> Answer:
        rows = added.get(host.name, [])
        request = {
            "revision": revision,
            "retracted": retracted.get(host.name, []),
            "files": rows,
            "share": files_per_split(rows),
        }
        answer: Answer = cluster.ask(host, "revise", "--job", spec.name, stdin=json.dumps(request))
        return answer

    hosts = all_origins(cluster, spec)
    prepared = results_or_raise(cluster.on_all(prepare, hosts))
    retracts = {origin: answer["retracts"] for origin, answer in prepared.items()}
    _require_counts(cluster, spec, retracts)
    words = ("activate", "--job", spec.name, "--revision", str(revision))
    results_or_raise(cluster.on_all(lambda host: cluster.ask(host, *words), hosts))
    return replace(
        changes,
        counted=sum(answer["counted"] for answer in prepared.values()),
        retracted_splits=_sum(retracts),
    )


def _require_deltas(spec: JobSpec, files: int) -> None:
    """Raise JobError if files are to be retracted from a job without deltas."""
    if files and not spec.has_deltas:
        raise JobError(
            f"Cannot retract {plural(files, 'file')} from job {spec.name}, because "
            f"--commit {spec.commit} does not keep per-split counts. The job was not changed. "
            f"To recount from scratch, run `{_recount_command(spec)} --commit {spec.commit}`."
        )


def _require_counts(cluster: JobHosts, spec: JobSpec, retracts: dict[str, list[int]]) -> None:
    """Raise JobError if a base contains splits to retract, and no host still has their counts.

    Without these counts, they cannot be subtracted from the base.
    """
    if not _sum(retracts):
        return
    request = json.dumps(retracts)
    lacking = results_or_raise(
        cluster.on_all(lambda host: cluster.ask(host, "lacking", "--job", spec.name, stdin=request))
    )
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
    """The command that counts a job's files anew."""
    inputs = format_inputs(without_secrets(spec.input))
    return f"fab start-job --replace --name {spec.name} {inputs}"
