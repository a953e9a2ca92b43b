"""`fab merge-counters`: merge counts between replicas, directly or through a state file.

The merge itself runs on the hosts. This module uploads and downloads the state file.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TypedDict, cast

from faultline.cluster.jobs import job_lookup
from faultline.cluster.jobs.inputs import input_guard
from faultline.cluster.jobs.progress import saving
from faultline.cluster.replicas.read_repair_command import repair_replicas
from faultline.cluster.replicas.repair_report import Repair, has_retractions, unreachable_lines
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts, host_file
from faultline.cluster.wc_client.repair_records import format_copied
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.formats import format_list, format_size
from faultline_common.reporting.result import Listener, Result, reasons
from faultline_common.wording import plural
from provision.files import user_files
from provision.inventory.schema import Host, Inventory
from wc.protocol.replies import ExportReply
from wc.requests.replica_requests import ExportState, ImportState

#: The maximum number of jobs to list by name.
SHOWN_JOBS = 10


class TargetResult(TypedDict, total=False):
    """The result of importing a state file into one replica. A failure only has `error`."""

    #: The names of the jobs in the file.
    jobs: list[str]
    #: The number of splits that were copied to the replica.
    copied: int
    #: The number of splits that could not be merged.
    left: int
    #: The digest of the replica's counts afterwards, by job.
    digests: dict[str, str]
    #: Why the file could not be imported.
    error: str


class MergeResult(TypedDict, total=False):
    """The result of exporting or importing a state file.

    `file` is always present. An import adds `agreed` and `targets`, and an export adds the other
    keys.
    """

    #: The path of the state file.
    file: str
    #: The replica that was exported.
    replica: str
    #: The names of the exported jobs.
    jobs: list[str]
    #: The number of exported splits.
    dots: int
    #: The size of the file in bytes.
    bytes: int
    #: The jobs that were skipped because they keep no counts per split.
    without_deltas: list[str]
    #: The exported jobs that were still running, or that the replica had not caught up on.
    partial: list[str]
    #: True if every target merged the whole file and the targets now have the same counts.
    agreed: bool
    #: The result for each target replica.
    targets: dict[str, TargetResult]


# Merge directly between replicas.


def merge(
    inventory: Inventory, job: str, sources: Sequence[str], targets: Sequence[str]
) -> Result[Repair]:
    """Copy the splits of one job, or of all jobs, from the source replicas to the targets."""
    with JobHosts(inventory) as cluster:
        repair = repair_replicas(cluster, job, sources, targets, check=False)
        if not repair["jobs"]:  # The job may be stored under another name, such as `books.2`.
            stored_name = _stored_name(cluster, job)
            if stored_name != job:
                repair = repair_replicas(cluster, stored_name, sources, targets, check=False)

    if job and not repair["jobs"]:
        raise UsageError(
            f"No reachable replica has a job named {job!r}. Run `fab jobs` to list all jobs."
        )

    if repair["unreachable"]:
        verdict = UNKNOWN
    elif repair["agreed"]:
        verdict = VALID
    else:
        verdict = INVALID
    return Verdict(verdict, "").result(repair, _merge_lines(repair, sources, targets))


def _merge_lines(repair: Repair, sources: Sequence[str], targets: Sequence[str]) -> list[str]:
    """Format the result of a merge between replicas."""
    source_names = format_list(sources)
    target_names = format_list(targets)
    jobs = _describe_jobs(repair["jobs"]) or "no job yet"
    copied = format_copied(repair["copied"], has_retractions(repair))
    size = format_size(repair["bytes"])
    lines = [f"{jobs}: copied {copied} from {source_names} to {target_names} ({size})"]

    if repair["unreachable"]:
        lines += unreachable_lines(repair, "merge")
    elif repair["left"]:
        left = format_copied(repair["left"], has_retractions(repair))
        lines.append(f"{left} could not be copied. Run the merge again.")
    else:
        lines.append(f"Every split on {source_names} is now also on {target_names}.")

    all_names = format_list(dict.fromkeys([*sources, *targets]))
    if repair["agreed"]:
        lines.append(f"The counts on {all_names} are identical.")
    elif not repair["unreachable"]:  # otherwise we cannot tell
        lines.append(f"The counts on {all_names} differ.")
    return lines


# Export a state file.


def export(inventory: Inventory, job: str, source: str, path: Path) -> Result[MergeResult]:
    """Save the state of one job, or of all jobs, from the replica ``source`` to a local file."""
    if path.is_dir() or not path.parent.is_dir():
        raise UsageError(f"--file must be a file in an existing directory, got {str(path)!r}.")
    user_files.require_regular(path)

    host = inventory.host(source)
    with (
        _explaining_file_errors(path),
        JobHosts(inventory) as cluster,
        host_file(cluster, host, "state") as state_file,
    ):
        request = ExportState(job=_stored_name(cluster, job), out=state_file.path)
        reply = cluster.call(host, request)
        all_jobs = reply["jobs"] + reply["without_deltas"]
        input_guard.require_not_input(cluster, [host], all_jobs, path)

        content = state_file.get()
        if len(content) != reply["bytes"]:
            raise HostError(
                source,
                f"Expected a state file of {reply['bytes']} bytes, but received {len(content)}.",
            )
        user_files.write(path, content, private=True)  # its jobs may have signed URLs

    answer = cast(MergeResult, {**reply, "file": str(path)})
    lines = _export_lines(reply, source, path)
    if not reply["partial"]:
        return Result(answer, lines)

    failure = (
        f"The file has only part of the counts for {_describe_jobs(reply['partial'])}. For a full"
        " backup, let any running jobs finish, run `fab read-repair` and export again."
    )
    return Result(answer, [*lines, failure], failed=failure)


def _export_lines(reply: ExportReply, source: str, path: Path) -> list[str]:
    """Format the result of an export, and name the jobs that it skipped."""
    splits = plural(reply["dots"], "split")
    lines = [f"{_describe_jobs(reply['jobs'])}: exported {splits} from {source} to {path}"]

    if skipped_jobs := reply["without_deltas"]:
        lines.append(
            f"Skipped {format_list(skipped_jobs)}, because jobs without per-split counts cannot be"
            " merged."
        )
    return lines


# Import a state file.


def merge_file(
    inventory: Inventory, job: str, path: Path, targets: Sequence[str], listener: Listener
) -> Result[MergeResult]:
    """Merge one job, or all jobs, from a local state file into the target replicas.

    People delete a backup once it is imported, so this fails unless its finished jobs are saved.
    """
    if not path.is_file():
        raise UsageError(f"--import must be an existing file, got {str(path)!r}.")

    with _explaining_file_errors(path), JobHosts(inventory) as cluster:
        stored_name = _stored_name(cluster, job)
        content = path.read_bytes()
        hosts = [cluster.inventory.host(target) for target in targets]
        results = cluster.on_all(partial(_import_state, cluster, content, stored_name), hosts)

        imported = {}
        errors = {}
        for name, result in results.items():
            if isinstance(result, HostError):
                errors[name] = result.reason
                listener.warn(f"{name}: {result.reason}")
            else:
                imported[name] = result

        if imported:
            _require_saved(cluster, path, imported)
    return _import_result(path, imported, errors)


def _require_saved(cluster: JobHosts, path: Path, imported: Mapping[str, TargetResult]) -> None:
    """Raise IncompleteJobError unless each finished job is on the disk of one of the targets."""
    hosts = [cluster.inventory.host(name) for name in imported]
    jobs = {job for target in imported.values() for job in target["jobs"]}
    if why := saving.save_finished(cluster, hosts, sorted(jobs)):
        raise job_lookup.IncompleteJobError(
            f"The counts were merged, but could not be saved on a disk. {why} Keep {path}, fix the "
            "problem and import it again."
        )


def _import_result(
    path: Path, imported: dict[str, TargetResult], errors: Mapping[str, str]
) -> Result[MergeResult]:
    """Combine the targets' results. An import only succeeds if all of them end up identical."""
    agreed = not errors and _are_complete_and_identical(imported)
    failed_targets = {name: TargetResult(error=reason) for name, reason in errors.items()}
    answer = MergeResult(file=str(path), agreed=agreed, targets=imported | failed_targets)

    lines = _import_lines(path, imported)
    failure = "" if agreed else "\n".join(lines)
    return Result(answer, lines, failed=failure, unknown=reasons(errors))


def _import_state(cluster: JobHosts, content: bytes, job: str, target: Host) -> TargetResult:
    """Merge the content of a state file into one replica."""

    def import_on(host: Host) -> TargetResult:
        """Upload the file to ``host``, and have that host merge it into the target."""
        with host_file(cluster, host, "state") as state_file:
            state_file.put(content)
            request = ImportState(job=job, file=state_file.path, target=[target.name])
            reply = cluster.call(host, request)
        return cast(TargetResult, {"jobs": reply["jobs"], **reply["targets"][target.name]})

    result = import_on(target)

    # If any splits are left, the other hosts' archives may hold the deltas needed to merge them.
    other_hosts = [host for host in cluster.inventory.replicas if host != target]
    for host in other_hosts:
        if not result["left"]:
            break

        try:
            next_result = import_on(host)
        except HostError:
            continue
        next_result["copied"] += result["copied"]
        result = next_result
    return result


def _are_complete_and_identical(targets: Mapping[str, TargetResult]) -> bool:
    """Return True if all targets imported the entire state file and have the same counts."""
    if any(target["left"] for target in targets.values()):
        return False

    all_digests = [target["digests"] for target in targets.values()]
    return all(digests == all_digests[0] for digests in all_digests)


def _import_lines(path: Path, targets: Mapping[str, TargetResult]) -> list[str]:
    """Format the result of importing a state file."""
    lines = []
    for name, target in targets.items():
        jobs = _describe_jobs(target["jobs"])
        copied = plural(target["copied"], "split")
        left = f"{target['left']:,} could not be merged" if target["left"] else "none left to merge"
        lines.append(f"{name}: copied {copied} of {jobs} from {path} ({left})")

    if len(targets) > 1 and not _are_complete_and_identical(targets):
        lines.append(
            f"The replicas on {format_list(targets)} differ. Run `fab read-repair` to reconcile"
            " them."
        )
    return lines


# Helpers for all three operations.


def _describe_jobs(jobs: Sequence[str]) -> str:
    return ", ".join(jobs) if len(jobs) <= SHOWN_JOBS else plural(len(jobs), "job")


def _stored_name(cluster: JobHosts, job: str) -> str:
    """Return the name under which a job is stored.

    The stored name has a numeric suffix if a deleted job had the same name.
    """
    spec = job_lookup.find(cluster, job) if job else None
    return spec.name if spec else job  # the job may exist only in the state file


@contextmanager
def _explaining_file_errors(path: Path) -> Iterator[None]:
    """Convert an OSError to a CommandError that names the file, which is ``path`` by default."""
    try:
        yield
    except OSError as error:
        raise CommandError(f"{error.filename or path}: {error.strerror}") from error
