"""`fab merge-counters`: merge replicas into others, directly or through a state file."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypedDict, cast

from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict
from faultline.replicas import state_file
from faultline.replicas.read_repair import Repair, repair_replicas, unreachable_lines
from faultline.wc_client.hosts import HostError, WordCountHosts
from provision.inventory.model import Inventory
from provision.reporting.exit_codes import CommandError, UsageError
from provision.reporting.formats import format_size, plural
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


def merge(
    inventory: Inventory, job: str, sources: Sequence[str], targets: Sequence[str]
) -> Result[Repair]:
    with WordCountHosts(inventory) as cluster:
        answer = repair_replicas(cluster, job, sources, targets, check=False)
    if job and not answer["jobs"]:
        raise UsageError(f"--job {job!r}: no replica that answers knows such a job")
    lines = _between_lines(answer, sources, targets)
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
def _with_file(inventory: Inventory, path: Path) -> Iterator[WordCountHosts]:
    try:
        with WordCountHosts(inventory) as cluster:
            yield cluster
    except OSError as error:
        raise CommandError(f"{error.filename or path}: {error.strerror}") from error


def _between_lines(answer: Repair, sources: Sequence[str], targets: Sequence[str]) -> list[str]:
    """Describe a merge between replicas, in lines of text."""
    from_, to = ", ".join(sources), ", ".join(targets)
    jobs = ", ".join(answer["jobs"]) or "no job yet"
    copied = plural(answer["copied"], "dot")
    lines = [f"{jobs}: copied {copied} from {from_} to {to}, {format_size(answer['bytes'])}"]
    if answer["unreachable"]:
        lines += unreachable_lines(answer, "merge")
    elif answer["left"]:
        lines.append(f"{plural(answer['left'], 'dot')} could not be copied; merge again")
    else:
        lines.append(f"{to}: nothing of {from_} is missing there")
    replicas = ", ".join(dict.fromkeys([*sources, *targets]))
    if answer["agreed"]:
        lines.append(f"{replicas} hold the same")
    elif not answer["unreachable"]:  # else nobody knows
        lines.append(f"{replicas} differ")
    return lines
