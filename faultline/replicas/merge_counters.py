"""Bring replicas together: by read repair, by a merge, or through a state file."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypedDict, cast

from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict
from faultline.replicas import read_repair as repairing
from faultline.replicas import state_file
from faultline.replicas.read_repair import Repair, repair_lines
from faultline.wc_client.hosts import Cluster, HostError
from provision.inventory.model import Inventory
from provision.reporting.exit_codes import CommandError, UsageError
from provision.reporting.formats import plural
from provision.reporting.result import Listener, Result, reasons
from provision.user_files import user_file


class Transfer(TypedDict, total=False):
    """A state ``file`` that was written from a ``replica``, or merged into ``targets``."""

    file: str
    replica: str
    jobs: list[str]
    dots: int
    bytes: int
    without_deltas: list[str]
    agreed: bool
    targets: dict[str, dict[str, Any]]


def read_repair(
    inventory: Inventory,
    job: str,
    sources: Sequence[str],
    targets: Sequence[str],
    listener: Listener,
    *,
    check: bool,
) -> Result[Repair]:
    """Repair a job, or all for "". Without ``sources`` or ``targets``, all replicas are."""
    with Cluster(inventory) as cluster:
        if job:
            from faultline.jobs.state import finding  # noqa: PLC0415 - slow

            job = finding.require(cluster, job).name
        with listener.activity() as report:
            report("comparing the replicas" if check else "comparing and repairing the replicas")
            answer = repairing.read_repair(cluster, job, sources, targets, check=check)
    without_tables = "; ".join(repair_lines(answer | {"before": {}}, check=check))
    failed = "" if answer["converged"] else without_tables
    return Result(answer, repair_lines(answer, check=check), failed)


def merge(
    inventory: Inventory, job: str, sources: Sequence[str], targets: Sequence[str]
) -> Result[Repair]:
    with Cluster(inventory) as cluster:
        answer = repairing.read_repair(cluster, job, sources, targets, check=False)
    if job and not answer["jobs"]:
        raise UsageError(f"--job {job!r}: no replica that answers knows such a job")
    lines = state_file.between_lines(answer, sources, targets)
    verdict = UNKNOWN if answer["unreachable"] else VALID if answer["agreed"] else INVALID
    return Verdict(verdict, "").result(answer, lines)


def export(inventory: Inventory, job: str, source: str, path: Path) -> Result[Transfer]:
    if path.is_dir() or not path.parent.is_dir():
        raise UsageError(f"--file {str(path)!r}: allowed is a file in a folder that exists")
    user_file.require_regular(path)
    with _with_file(inventory, path) as cluster:
        answer = cast(Transfer, state_file.export(cluster, source, path, job))
    jobs = ", ".join(answer["jobs"])
    lines = [f"{jobs}: {plural(answer['dots'], 'dot')} of {source} written to {path}"]
    if without := answer.get("without_deltas"):
        lines.append(f"not written, as their counts cannot be merged: {', '.join(without)}")
    return Result(answer | {"file": str(path)}, lines)


def merge_file(
    inventory: Inventory, job: str, path: Path, targets: Sequence[str], listener: Listener
) -> Result[Transfer]:
    if not path.is_file():
        raise UsageError(f"--import {str(path)!r}: no such file")
    with _with_file(inventory, path) as cluster:
        results = state_file.merge_file(cluster, path, targets, job)
    good = {n: result for n, result in results.items() if not isinstance(result, HostError)}
    errors = {n: result.reason for n, result in results.items() if isinstance(result, HostError)}
    for name, reason in errors.items():
        listener.warn(f"{name}: {reason}")
    by_target = good | {name: {"error": reason} for name, reason in errors.items()}
    agreed, lines = not errors and state_file.agree(good), state_file.file_lines(path, good)
    answer = Transfer(file=str(path), agreed=agreed, targets=by_target)
    return Result(answer, lines, "" if agreed else "\n".join(lines), reasons(errors))


@contextmanager
def _with_file(inventory: Inventory, path: Path) -> Iterator[Cluster]:
    try:
        with Cluster(inventory) as cluster:
            yield cluster
    except OSError as error:
        raise CommandError(f"{error.filename or path}: {error.strerror}") from error
