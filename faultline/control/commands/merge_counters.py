"""`fab merge-counters`: arguments as typed in, an exit code out (provision/exit_codes.py).

Exit code 1: the named replicas still differ.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from faultline.control import merge_replicas, user_file
from faultline.control.cluster import Answer, Cluster, HostError, require_counting
from faultline.control.formats import plural
from faultline.control.read_repair import replica_names
from provision.exit_codes import DONE, FAILED, UNKNOWN, CommandError, UsageError
from provision.inventory.model import Inventory
from provision.inventory.units import Typed
from provision.named_inventory import open_inventory
from provision.output import print_answer

OPTIONS = ("--from", "--to", "--export", "--file", "--import")
USAGE = (
    "allowed are --from HOSTS --to HOSTS, --export HOST --file FILE, and --import FILE --to HOSTS"
)


def merge_counters(
    inventory_path: Typed,
    *,
    sources: Typed,
    targets: Typed,
    export: Typed,
    file: Typed,
    import_: Typed,
    job: Typed,
    as_json: bool,
) -> int:
    """Merge replicas, or export or import a state file. Raises UsageError."""
    typed = zip(OPTIONS, (sources, targets, export, file, import_), strict=True)
    used = {option for option, value in typed if value is not None}
    inventory = open_inventory(inventory_path)
    require_counting(inventory)
    work: Callable[..., int]
    if used == {"--from", "--to"}:
        from_, to = _names("--from", sources, inventory), _names("--to", targets, inventory)
        work = partial(_between, sources=from_, targets=to)
    elif used == {"--export", "--file"}:
        source, *more = _names("--export", export, inventory)
        if more:
            raise UsageError(f"--export {export}: allowed is one replica")
        work = partial(_export, source=source, path=_writable_file(file))
    elif used == {"--import", "--to"}:
        names = _names("--to", targets, inventory)
        work = partial(_import, path=_existing_file(import_), targets=names)
    else:
        raise UsageError(f"{', '.join(sorted(used)) or 'no option'}: {USAGE}")
    try:
        with Cluster(inventory) as cluster:
            return work(cluster, job=job or "", as_json=as_json)
    except OSError as error:
        raise CommandError(f"{error.filename or file or import_}: {error.strerror}") from error


def _between(
    cluster: Cluster, *, sources: list[str], targets: list[str], job: str, as_json: bool
) -> int:
    answer = merge_replicas.between(cluster, sources, targets, job)
    if job and not answer["jobs"]:
        raise UsageError(f"--job {job!r}: no replica that answers knows such a job")
    lines = merge_replicas.between_lines(answer, sources, targets)
    print_answer(answer, lines, as_json=as_json)
    if answer["unreachable"]:
        return UNKNOWN
    return DONE if answer["agreed"] else FAILED


def _export(cluster: Cluster, *, source: str, path: Path, job: str, as_json: bool) -> int:
    answer = merge_replicas.export(cluster, source, path, job)
    jobs = ", ".join(answer["jobs"])
    lines = [f"{jobs}: {plural(answer['dots'], 'dot')} of {source} written to {path}"]
    if without := answer.get("without_deltas"):
        lines.append(f"not written, as their counts cannot be merged: {', '.join(without)}")
    print_answer(answer | {"file": str(path)}, lines, as_json=as_json)
    return DONE


def _import(cluster: Cluster, *, path: Path, targets: list[str], job: str, as_json: bool) -> int:
    results = merge_replicas.merge_file(cluster, path, targets, job)
    good = {n: result for n, result in results.items() if not isinstance(result, HostError)}
    failed = {n: result for n, result in results.items() if isinstance(result, HostError)}
    agreed = not failed and merge_replicas.agree(good)
    for error in failed.values():
        sys.stderr.write(f"{error}\n")
    answer: Answer = {"file": str(path), "agreed": agreed, "targets": dict(good)}
    answer["targets"] |= {name: {"error": error.reason} for name, error in failed.items()}
    print_answer(answer, merge_replicas.file_lines(path, good), as_json=as_json)
    if failed:
        return UNKNOWN
    return DONE if agreed else FAILED


def _names(option: str, typed: Typed, inventory: Inventory) -> list[str]:
    """Return the named replicas, each once. Raises UsageError if none is named."""
    names = list(dict.fromkeys(replica_names(option, typed, inventory)))
    if not names:
        replicas = ", ".join(host.name for host in inventory.replicas)
        raise UsageError(f"{option}: name one replica or more of {replicas}, separated by commas")
    return names


def _writable_file(typed: Typed) -> Path:
    """Return the path of a file to write, in a folder that exists. Raises UsageError."""
    path = Path(typed or "")
    if not typed or path.is_dir() or not path.parent.is_dir():
        raise UsageError(f"--file {typed!r}: allowed is a file in a folder that exists")
    user_file.require_regular(path)
    return path


def _existing_file(typed: Typed) -> Path:
    path = Path(typed or "")
    if not path.is_file():
        raise UsageError(f"--import {typed!r}: no such file")
    return path
