"""`fab merge-counters`: merge counts between replicas, directly or through a state file.

The merge itself runs on the hosts. This module uploads and downloads the state file.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TypedDict, cast

from faultline.cluster.jobs import input_guard, job_lookup
from faultline.cluster.replicas.read_repair_command import repair_replicas
from faultline.cluster.replicas.repair_report import Repair, unreachable_lines
from faultline.cluster.wc_client.job_hosts import Answer, HostError, JobHosts, host_file
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.formats import format_list, format_size
from faultline_common.reporting.result import Listener, Result, reasons
from faultline_common.wording import plural
from provision import user_files
from provision.inventory.schema import Host, Inventory
from wc.requests.replica_requests import ExportState, ImportState

#: The maximum number of jobs to list by name.
SHOWN_JOBS = 10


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
    #: For each target replica, the file's `jobs`, how many splits were `copied`, how many are
    #: `left` that could not be merged, and the `digests` of its counts by job. A target that failed
    #: only has `error`.
    targets: dict[str, dict[str, Any]]


Transfer = MergeResult  # the name in earlier releases


def merge(
    inventory: Inventory, job: str, sources: Sequence[str], targets: Sequence[str]
) -> Result[Repair]:
    with JobHosts(inventory) as cluster:
        answer = repair_replicas(cluster, job, sources, targets, check=False)
        if not answer["jobs"] and (name := _stored_name(cluster, job)) != job:
            answer = repair_replicas(cluster, name, sources, targets, check=False)
    if job and not answer["jobs"]:
        raise UsageError(
            f"No reachable replica has a job named {job!r}. Run `fab jobs` to list all jobs."
        )
    lines = _merge_lines(answer, sources, targets)
    verdict = UNKNOWN if answer["unreachable"] else VALID if answer["agreed"] else INVALID
    return Verdict(verdict, "").result(answer, lines)


def export(inventory: Inventory, job: str, source: str, path: Path) -> Result[MergeResult]:
    if path.is_dir() or not path.parent.is_dir():
        raise UsageError(f"--file must be a file in an existing directory, got {str(path)!r}.")
    user_files.require_regular(path)
    host = inventory.host(source)
    with _with_file(inventory, path) as cluster, host_file(cluster, host, "state") as remote:
        answer = cluster.call(host, ExportState(job=_stored_name(cluster, job), out=remote.path))
        input_guard.require_not_input(
            cluster, [host], answer["jobs"] + answer["without_deltas"], path
        )
        if len(content := remote.get()) != answer["bytes"]:
            reason = (
                f"Expected a state file of {answer['bytes']} bytes, but received {len(content)}."
            )
            raise HostError(source, reason)
        user_files.write(path, content)
    jobs = _job_list(answer["jobs"])
    lines = [f"{jobs}: exported {plural(answer['dots'], 'split')} from {source} to {path}"]
    if without := answer["without_deltas"]:
        lines.append(
            f"Skipped {format_list(without)}, because jobs without per-split counts cannot be"
            " merged."
        )
    if answer["partial"]:
        lines.append(
            f"The file has only part of the counts for {_job_list(answer['partial'])}. For a full"
            " backup, let any running jobs finish, run `fab read-repair` and export again."
        )
    return Result(cast(MergeResult, {**answer, "file": str(path)}), lines)


def merge_file(
    inventory: Inventory, job: str, path: Path, targets: Sequence[str], listener: Listener
) -> Result[MergeResult]:
    if not path.is_file():
        raise UsageError(f"--import must be an existing file, got {str(path)!r}.")
    with _with_file(inventory, path) as cluster:
        job, content = _stored_name(cluster, job), path.read_bytes()
        hosts = map(cluster.inventory.host, targets)
        results = cluster.on_all(lambda host: _import_state(cluster, content, job, host), hosts)
    good = {n: result for n, result in results.items() if not isinstance(result, HostError)}
    errors = {n: result.reason for n, result in results.items() if isinstance(result, HostError)}
    for name, reason in errors.items():
        listener.warn(f"{name}: {reason}")
    by_target = good | {name: {"error": reason} for name, reason in errors.items()}
    agreed, lines = not errors and _agree(good), _file_lines(path, good)
    answer = MergeResult(file=str(path), agreed=agreed, targets=by_target)
    return Result(answer, lines, "" if agreed else "\n".join(lines), reasons(errors))


def _job_list(jobs: Sequence[str]) -> str:
    return ", ".join(jobs) if len(jobs) <= SHOWN_JOBS else plural(len(jobs), "job")


def _stored_name(cluster: JobHosts, job: str) -> str:
    """Return the name under which a job is stored.

    The stored name has a numeric suffix if a deleted job had the same name.
    """
    spec = job_lookup.find(cluster, job) if job else None
    return spec.name if spec else job  # the job may exist only in the state file


@contextmanager
def _with_file(inventory: Inventory, path: Path) -> Iterator[JobHosts]:
    try:
        with JobHosts(inventory) as cluster:
            yield cluster
    except OSError as error:
        raise CommandError(f"{error.filename or path}: {error.strerror}") from error


def _merge_lines(answer: Repair, sources: Sequence[str], targets: Sequence[str]) -> list[str]:
    """Format the result of a merge between replicas."""
    from_, to = format_list(sources), format_list(targets)
    jobs = _job_list(answer["jobs"]) or "no job yet"
    copied = plural(answer["copied"], "split")
    lines = [f"{jobs}: copied {copied} from {from_} to {to} ({format_size(answer['bytes'])})"]
    if answer["unreachable"]:
        lines += unreachable_lines(answer, "merge")
    elif answer["left"]:
        lines.append(f"{plural(answer['left'], 'split')} could not be copied. Run the merge again.")
    else:
        lines.append(f"Every split on {from_} is now also on {to}.")
    replicas = format_list(dict.fromkeys([*sources, *targets]))
    if answer["agreed"]:
        lines.append(f"The counts on {replicas} are identical.")
    elif not answer["unreachable"]:  # otherwise we cannot tell
        lines.append(f"The counts on {replicas} differ.")
    return lines


def _import_state(cluster: JobHosts, content: bytes, job: str, target: Host) -> Answer:
    """Merge a state file into one replica, and return its entry for `targets` in `MergeResult`."""

    def merge_on(host: Host) -> Answer:
        with host_file(cluster, host, "state") as remote:
            remote.put(content)
            reply = cluster.call(host, ImportState(job=job, file=remote.path, target=[target.name]))
        return {"jobs": reply["jobs"], **reply["targets"][target.name]}

    answer = merge_on(target)
    for other in cluster.inventory.replicas:  # its archive may hold the remaining deltas
        if answer["left"] and other != target:
            with suppress(HostError):
                more = merge_on(other)
                answer = more | {"copied": answer["copied"] + more["copied"]}
    return answer


def _agree(answers: dict[str, Answer]) -> bool:
    """Return True if all target replicas are identical and imported the entire state file."""
    states = [answer["digests"] for answer in answers.values()]
    whole = not any(answer["left"] for answer in answers.values())
    return whole and all(state == states[0] for state in states)


def _file_lines(path: Path, answers: dict[str, Answer]) -> list[str]:
    """Format the result of importing a state file."""
    lines = []
    for name, answer in answers.items():
        jobs, copied = _job_list(answer["jobs"]), plural(answer["copied"], "split")
        left = f"{answer['left']:,} could not be merged" if answer["left"] else "none left to merge"
        lines.append(f"{name}: copied {copied} of {jobs} from {path} ({left})")
    if not _agree(answers) and len(answers) > 1:
        lines.append(
            f"The replicas on {format_list(answers)} differ. Run `fab read-repair` to reconcile"
            " them."
        )
    return lines
