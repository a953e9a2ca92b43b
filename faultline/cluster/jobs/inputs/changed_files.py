"""Compare the files that a job has counted with the files on disk, and plan a revision."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from faultline.cluster.jobs.inputs import missing_input
from faultline.cluster.jobs.inputs.file_rows import (
    PATH,
    SIZE,
    FilesByHost,
    all_rows,
    paths_of,
    version_of,
)
from faultline.cluster.jobs.inputs.plan_files import assign_files, list_files
from faultline.cluster.jobs.job_lookup import all_origins
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.files.redaction import without_secrets
from faultline_common.wording import plural
from provision.connect.hosts import results_or_raise
from provision.stored_results.guard import Risk
from wc.jobs.input_findings import Findings
from wc.jobs.spec import JobSpec
from wc.requests.input_requests import FilesReply, ListFiles, Row


@dataclass(frozen=True)
class Changes:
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
    def is_empty(self) -> bool:
        return self == Changes()

    @property
    def is_certain(self) -> bool:
        """True if at least one file has definitely changed."""
        return self != Changes(maybe_changed=self.maybe_changed)

    def summary(self, job: str) -> str:
        """Summarize the revision on one line."""
        files = self._describe_files()
        if not files:
            return f"job {job}: no new, changed or deleted files"
        return (
            f"job {job}: {files} ({plural(self.counted, 'split')} to count, "
            f"{plural(self.retracted_splits, 'split')} to retract)"
        )

    def outdated_warning(self, spec: JobSpec) -> str:
        """Return the warning that a job's files have changed since they were counted."""
        verb = "is" if self.is_certain else "may be"
        if spec.other_rules:
            remedy = "Add --replace to recount it from scratch."
        else:
            remedy = (
                f"Run `fab start-job --name {spec.name} --update` to count only the changes. To "
                "delete the job and recount from scratch, use --replace instead of --update."
            )
        return f"Job {spec.name} {verb} out of date ({self._describe_files()}). {remedy}"

    def _describe_files(self) -> str:
        """Return a phrase such as "2 new files, 1 deleted file"."""
        counts = {
            "new file": self.new,
            "changed file": self.changed,
            "possibly changed file": self.maybe_changed,
            "deleted file": self.deleted,
            "retracted file": self.retracted,
        }
        return ", ".join(plural(count, noun) for noun, count in counts.items() if count)


@dataclass(frozen=True)
class RevisionPlan:
    """The files that each origin must retract and add, and what was noticed about the new ones."""

    retracted: dict[str, list[str]]
    added: FilesByHost
    changes: Changes
    risks: Sequence[Risk] = ()
    findings: Findings = field(default_factory=Findings)

    @property
    def is_empty(self) -> bool:
        return not any(self.retracted.values()) and not any(self.added.values())


def counted_files(cluster: JobHosts, spec: JobSpec, globs: str = "") -> dict[str, FilesReply]:
    """Return the files that the job counted on each host, optionally filtered by globs."""
    request = ListFiles(job=spec.name, input=without_secrets(globs))
    return results_or_raise(cluster.call_each(all_origins(cluster, spec), request))


def compare_files(cluster: JobHosts, spec: JobSpec, findings: Findings) -> RevisionPlan:
    """Return the revision that would bring a job up to date with the files on disk.

    Whatever the hosts notice about the files is added to ``findings``.
    """
    counted = counted_files(cluster, spec)
    files_on_disk = _list_current_files(cluster, spec, findings)
    if _watches_folder(spec):
        files_on_disk = _without_ignored(files_on_disk, counted)

    planner = _RevisionPlanner(spec, counted)
    return planner.plan(files_on_disk, findings)


def _watches_folder(spec: JobSpec) -> bool:
    return bool(spec.stream and spec.stream.watch)


def _list_current_files(cluster: JobHosts, spec: JobSpec, findings: Findings) -> FilesByHost:
    """List the files that match a job's input now.

    Only the job's origins can add files, so any hosts that joined the cluster later are not asked.
    """
    origins = cluster.origins(spec)
    if _watches_folder(spec) and not spec.shared:
        # The first origin is the one that watched the directory, so only its files count.
        origins = origins[:1]

    return list_files(
        cluster,
        spec.input,
        spec.reading,
        findings,
        shared=spec.shared,
        allow_no_match=True,
        origins=origins,
    )


def _without_ignored(files: FilesByHost, counted: dict[str, FilesReply]) -> FilesByHost:
    """Leave out the files that a --watch stream ignores."""
    ignored: set[str] = set()
    for reply in counted.values():
        ignored.update(reply.ignored)
    return {host: [row for row in rows if row[PATH] not in ignored] for host, rows in files.items()}


class _RevisionPlanner:
    """Sorts a job's files into new, changed and deleted files. Call `plan` only once."""

    def __init__(self, spec: JobSpec, counted: dict[str, FilesReply]) -> None:
        self._spec = spec
        self._counted = counted

        # What each origin has counted.
        self._rows_by_path: dict[str, dict[str, Row]] = {}
        self._maybe_replaced: dict[str, set[str]] = {}
        for origin, reply in counted.items():
            self._rows_by_path[origin] = {row[PATH]: row for row in reply.files}
            self._maybe_replaced[origin] = set(reply.replaced)

        # Which origin has counted each file, if all hosts see the same files.
        self._origin_by_shared_path: dict[str, str] = {}
        if spec.shared:
            for origin, paths in self._rows_by_path.items():
                self._origin_by_shared_path.update(dict.fromkeys(paths, origin))

        # What the comparison has found so far.
        self._still_present: dict[str, set[str]] = {origin: set() for origin in counted}
        self._retracted: dict[str, list[str]] = {origin: [] for origin in counted}
        self._added: FilesByHost = {origin: [] for origin in counted}
        self._unassigned: list[Row] = []
        self._file_counts: Counter[str] = Counter()  # by field of `Changes`

    def plan(self, files_on_disk: FilesByHost, findings: Findings) -> RevisionPlan:
        for host, rows in files_on_disk.items():
            for row in rows:
                self._compare(host, row)

        self._retract_deleted_files()
        self._assign_new_shared_files()
        return RevisionPlan(
            retracted=self._retracted,
            added=self._added,
            changes=Changes(**self._file_counts),
            risks=self._risks(),
            findings=findings.about(set(paths_of(all_rows(self._added)))),
        )

    def _compare(self, host: str, row: Row) -> None:
        """Plan to count a file that ``host`` has listed, if the file is new or has changed."""
        path = row[PATH]
        # A shared file is listed by one host, but another origin may have counted it.
        origin = self._origin_by_shared_path.get(path, host)
        counted_row = self._rows_by_path[origin].get(path)
        if counted_row is None:
            self._add_new_file(host, row)
            return

        self._still_present[origin].add(path)
        if version_of(row) != version_of(counted_row):
            self._file_counts["changed"] += 1
            self._recount(origin, row)
        elif path in self._maybe_replaced[origin]:
            self._file_counts["maybe_changed"] += 1
            self._recount(origin, row)

    def _add_new_file(self, host: str, row: Row) -> None:
        self._file_counts["new"] += 1
        if self._spec.shared:
            self._unassigned.append(row)
        else:
            self._added[host].append(row)

    def _recount(self, origin: str, row: Row) -> None:
        self._retracted[origin].append(row[PATH])
        self._added[origin].append(row)

    def _retract_deleted_files(self) -> None:
        for origin, reply in self._counted.items():
            present = self._still_present[origin]
            deleted = [path for path in paths_of(reply.files) if path not in present]
            self._retracted[origin] += deleted
            self._file_counts["deleted"] += len(deleted)

    def _assign_new_shared_files(self) -> None:
        """Divide the new files that every host can see among the origins."""
        if _watches_folder(self._spec):
            # The first origin watched the directory. It must get all of the new files, because it
            # reports them as skipped until it has counted them.
            origins = list(self._spec.origins[:1])
        else:
            origins = sorted(self._counted)

        largest_first = sorted(self._unassigned, key=lambda row: (-row[SIZE], row[PATH]))
        for origin, rows in assign_files(largest_first, origins).items():
            self._added[origin] += rows

    def _risks(self) -> list[Risk]:
        """Report the directories whose files have all vanished, unless they were only moved."""
        # After `mv`, a file's size and mtime reappear in an added file.
        added_versions = {version_of(row) for row in all_rows(self._added)}

        vanished = {}
        for origin, reply in self._counted.items():
            moved = {row[PATH] for row in reply.files if version_of(row) in added_versions}
            vanished[origin] = set(self._retracted[origin]) - moved
        return missing_input.emptied_directories(self._spec, vanished, self._still_present)
