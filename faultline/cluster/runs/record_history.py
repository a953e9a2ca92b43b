"""Check a client history and save it as a run, along with any faults that occurred during it."""

from __future__ import annotations

import json
import os
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from heapq import nlargest
from pathlib import Path
from typing import Any, TypedDict, cast

from faultline.cluster.faults.past_faults import checked_history, exits
from faultline.cluster.runs.events import Event, event, of_fault
from faultline.cluster.runs.host_logs import (
    EXITS,
    KEPT_LINES,
    HostLog,
    exit_line,
    saved_log,
    unread_log,
)
from faultline.cluster.runs.log_lines import Line
from faultline.cluster.runs.per_second import csv_text, latency_columns
from faultline.cluster.runs.run_folders import HISTORY, VERDICT, Run, RunFolders
from faultline.cluster.runs.violation_context import BEFORE_SECONDS, moment
from faultline.history.checker import judge
from faultline.history.operation import OK, Operation, by_end, read
from faultline.history.verdict import INVALID, Verdict
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener, Result, Verbatim
from provision import own_namespaces
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.inventory.schema import Host, Inventory
from provision.software.cache import version
from provision.text_files import read_text

Row = dict[str, float | None]
#: Operations slower than LONG_SECONDS appear as events. Only the slowest SHOWN are included.
LONG_SECONDS, SHOWN = 0.2, 20
#: The maximum number of rows in samples.csv, and of per-client lanes for lost writes.
ROWS, LANES = 3600, 8
#: A fault that starts this long after the last operation is assumed to belong to another test.
LATER_SECONDS = 60.0


class RecordedHistory(TypedDict):
    """A recorded history and its verdict."""

    #: The name of the new run.
    run: str
    #: The error for each host whose faults could not be read.
    missing: dict[str, str]
    #: `valid`, `invalid`, or `unknown` if the history proves neither.
    verdict: str
    #: An explanation of the verdict.
    reason: str
    #: A few operations that prove a violation, or an empty list. Each has `process` (the client),
    #: `kind`, `of` (the key), the Unix times `began` and `ended`, `result` (`ok`, `fail` or
    #: `unknown`), `value`, `error` and `refused`.
    witness: list[dict[str, Any]]
    #: How many operations were `answered`, `refused` and `unanswered`. `clients` has these three
    #: numbers for each client, and `faults` lists them for each fault, with its `text`, `began` and
    #: `ended`. `notes` lists caveats that did not affect the verdict.
    evidence: dict[str, Any]


Recorded = RecordedHistory  # the name in earlier releases


def record_history(
    inventory: Inventory, file: Path, listener: Listener, logs: Path | None = None
) -> Result[RecordedHistory]:
    """Check and record a history. The command succeeds regardless of the verdict."""
    operations, texts = _operations(file), _logs(logs) if logs else {}
    faults, missing = _faults_during(inventory, *_span(operations), listener)
    gaps = [f"the fault history could not be read from {format_list(missing)}"] if missing else []
    names = {host.name for host in inventory.hosts}  # `cluster.clients` uses names like h1 and h1.2
    clients = [p for p in {one.process for one in operations} if p.partition(".")[0] in names]
    verdict = judge(operations, faults=faults, clients=sorted(clients), gaps=gaps)
    if verdict.verdict == INVALID and not _is_unprovisioned(inventory):
        texts = _host_logs(inventory, *_span(operations), texts, missing) | texts
    path = keep_history(inventory, file.stem, operations, verdict, texts, missing)
    answer = cast(RecordedHistory, {"run": path.name, "missing": missing, **verdict.as_json()})
    return Result(answer, _report(verdict, path))


def _report(verdict: Verdict, path: Path) -> Iterator[str]:
    yield str(verdict)
    run = Run.load(path)
    yield from map(Verbatim, (run and moment(run)) or [str(path)])
    yield f"Run `fab timeline --run {path.name}` to plot the history."


def keep_history(
    inventory: Inventory,
    name: str,
    operations: Sequence[Operation],
    verdict: Verdict,
    logs: Mapping[str, str],
    missing: Mapping[str, str] | None = None,
    **more: object,
) -> Path:
    """Save a history with its verdict and faults, and return the run's path.

    ``logs`` maps file names to their contents. If a host's faults could not be read, ``missing``
    maps the host's name to the error. ``more`` is added to run.json. Raises RunError if the run
    cannot be saved.
    """
    start, end = _span(operations)
    events = client_events(operations, verdict.witness) + _lost_events(verdict.lost, end - start)
    events += [of_fault(dict(one), end) for one in verdict.given.faults if one["began"] <= end]
    events.sort(key=lambda event: float(event["at"]))
    facts = {
        "name": name,
        "kind": "history",
        "start": start,
        "end": end,
        "ended": True,
        "inputs": len(operations),
        "cluster": inventory.cluster.name,
        "hosts": {host.name: host.address for host in inventory.hosts},
        "missing": missing or {},
        "given": vars(verdict.given),
        "versions": {"faultline": version()},
        **more,
    }
    files = {
        **logs,
        HISTORY: "".join(f"{operation.line()}\n" for operation in operations),
        "events.jsonl": "".join(f"{json.dumps(event)}\n" for event in events),
        "samples.csv": csv_text([*seconds(operations, start, end, verdict.lost)]),
        VERDICT: json.dumps(verdict.as_json(), indent=1),
    }
    return RunFolders(inventory.runs.folder).add(facts, files, inventory.runs.keep)


def _span(operations: Sequence[Operation]) -> tuple[float, float]:
    start = min((operation.began for operation in operations), default=time.time())
    return start, max((operation.ended for operation in operations), default=start)


def _logs(folder: Path) -> dict[str, str]:
    """Read all .log files in a directory.

    Raises UsageError if the directory or one of the files cannot be read.
    """
    try:
        files = [path for path in folder.iterdir() if path.suffix == ".log"]
        return {path.name: path.read_text(errors="replace") for path in files}
    except OSError as error:
        raise UsageError(f"Cannot read --logs {error.filename}: {error.strerror}") from None


def _host_logs(
    inventory: Inventory,
    start: float,
    end: float,
    given: Collection[str],
    missing: Mapping[str, str],
) -> dict[str, str]:
    """Return the programs' logs and unexpected exits around two Unix times, by file name.

    The files in ``given`` are skipped, and the hosts in ``missing`` are not contacted again.
    """
    since, until = start - BEFORE_SECONDS, end + BEFORE_SECONDS
    logs: dict[str, str] = {}
    ended: list[Line] = []

    def read(host: Host) -> None:
        connector = hosts.connector(host)
        for program in inventory.programs_of(host):
            if (name := f"{host.name}-{program.name}.log") in given:
                continue
            if host.name in missing:
                logs[name] = unread_log(missing[host.name])
                continue
            try:
                lines = HostLog(connector, inventory, program.name).last(KEPT_LINES)
                logs[name] = saved_log(lines, since, until)
            except CommandError as error:
                logs[name] = unread_log(error)
        if host.name not in missing and EXITS not in given:
            for found in exits(connector, inventory.folder(host), since):
                ended.extend(map(exit_line, found))

    with Hosts(inventory) as hosts:
        _, failed = split_results(hosts.each(read))
    logs |= {f"{host}-{EXITS}": unread_log(error) for host, error in failed.items()}
    return logs | {EXITS: saved_log(sorted(ended), since, until)}


def _operations(file: Path) -> list[Operation]:
    """Read the operations in a history file.

    Raises UsageError if the file cannot be read or contains no operations.
    """
    try:
        operations = read(read_text(file), str(file), strict=True)
    except OSError as error:
        raise UsageError(f"Cannot read {file}: {error.strerror}") from None
    if not operations:
        raise UsageError(f"{file} contains no operations.")
    return operations


def seconds(
    operations: Sequence[Operation], start: float, end: float, lost: Sequence[Operation] = ()
) -> Iterator[Row]:
    """Yield the rows of samples.csv for a history.

    The rows cover equal intervals of about one second. Long histories use longer intervals, so that
    the number of rows stays within ROWS. Each row contains its end time, latency percentiles and
    three rates: successful operations, unsuccessful operations, and writes that were acknowledged
    but later lost.
    """
    number = min(ROWS, max(1, round(end - start)))
    length = max(0.001, (end - start) / number)

    def row_of(operation: Operation) -> int:
        return min(number - 1, int((operation.ended - start) / length))

    losses = Counter(map(row_of, lost))
    ended: list[list[Operation]] = [[] for _ in range(number)]
    for operation in operations:
        ended[row_of(operation)].append(operation)
    for place, found in enumerate(ended, 1):
        answered = sum(operation.result == OK for operation in found)
        latencies = Counter(str(int(1e6 * (one.ended - one.began))) for one in found)
        yield {
            "second": place * length,
            "answered": answered / length,
            "unanswered": (len(found) - answered) / length,
            "lost": losses[place - 1] / length,
            **latency_columns(latencies),
        }


def client_events(operations: Sequence[Operation], witness: Sequence[Operation]) -> list[Event]:
    """Return timeline events for slow operations and for any that prove a consistency violation."""
    longest = nlargest(SHOWN, operations, key=lambda one: one.ended - one.began)
    waits = [one for one in longest if one.ended - one.began > LONG_SECONDS and one not in witness]
    return [
        *(
            event("clients", "wait", f"{one.kind} {one.of!r} waiting", one.began, one.ended)
            for one in waits
        ),
        *(event(one.process, "witness", str(one), one.began, one.ended) for one in witness),
    ]


def _lost_events(lost: Sequence[Operation], length: float) -> list[Event]:
    """Return timeline events that show when each client's acknowledged writes were lost.

    ``length`` is the duration of the history in seconds. If too many clients are affected to give
    each its own row (see LANES), they share a single row.
    """
    is_shared = len({one.process for one in lost}) > LANES
    stretches: dict[str, list[list[Operation]]] = defaultdict(list)
    for one in sorted(lost, key=by_end):
        own = stretches["clients" if is_shared else one.process]
        if not own or one.began - own[-1][-1].ended > length / SHOWN:
            own.append([])
        own[-1].append(one)
    return [
        event(lane, "lost", f"{len(ones):,} acknowledged, then lost", ones[0].began, ones[-1].ended)
        for lane, own in stretches.items()
        for ones in own
    ]


def _faults_during(
    inventory: Inventory, start: float, end: float, listener: Listener
) -> tuple[list[dict[str, Any]], dict[str, str]]:
    """Return the faults between two Unix times, and the error for each unreadable host."""
    if _is_unprovisioned(inventory):
        listener.warn(
            f"Checking the history without faults, because cluster {inventory.cluster.name} is not"
            " provisioned. To include another cluster's faults, use --inventory."
        )
        return [], {}
    with Hosts(inventory) as hosts:
        found, failed = split_results(
            hosts.each(
                lambda host: checked_history(hosts.connector(host), inventory.folder(host), start)
            )
        )
    missing = {host: str(error) for host, error in failed.items()}
    for host, reason in missing.items():
        listener.warn(
            f"Cannot read the fault history from {host}: {reason.removeprefix(f'{host}: ')}"
        )
    later = [one for own in found.values() for one in own if one["began"] <= end + LATER_SECONDS]
    faults = [one for one in later if one["began"] <= end] or later  # all faults may have been late
    return faults, missing


def _is_unprovisioned(inventory: Inventory) -> bool:
    """Return True only if the cluster certainly has no fault records.

    An unreachable SSH host may have some, and so may a cluster that only root can see.
    """
    return (
        capabilities(inventory).is_local
        and not any(os.path.exists(inventory.cluster_folder(host)) for host in inventory.hosts)
        and not own_namespaces.hides(f"faultline/{inventory.cluster.name}")
    )
