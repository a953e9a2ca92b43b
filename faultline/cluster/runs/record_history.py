"""Check a client history and save it as a run, along with any faults that occurred during it."""

from __future__ import annotations

import json
import os
import shlex
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, TypedDict, cast

from faultline.cluster.faults.past_faults import checked_history, exits
from faultline.cluster.runs.events import Event, RecordedFault, of_fault
from faultline.cluster.runs.history_measurements import client_events, loss_events, sample_table
from faultline.cluster.runs.host_logs import (
    EXITS,
    KEPT_LINES,
    HostLog,
    exit_line,
    saved_log,
    unread_log,
)
from faultline.cluster.runs.log_lines import Line
from faultline.cluster.runs.per_second import csv_text
from faultline.cluster.runs.run_folders import EVENTS, HISTORY, SAMPLES, VERDICT, Run, RunFolders
from faultline.cluster.runs.violation_context import BEFORE_SECONDS, describe_violation
from faultline.history.checker import judge
from faultline.history.modeling.model_runner import ModelClass
from faultline.history.modeling.named_model import import_model
from faultline.history.operation import Operation, read
from faultline.history.verdict import INVALID, Verdict
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener, Result, Verbatim
from provision import own_namespaces
from provision.connect.contract import Connector
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.files.text_files import read_text
from provision.inventory.schema import Host, Inventory
from provision.software.cache import version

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
    #: `unknown`), `value`, `error` and `refused`. A call also has `method`, `arguments` and
    #: `has_value`.
    witness: list[dict[str, Any]]
    #: How many operations were `answered`, `refused` and `unanswered`. `clients` has these three
    #: numbers for each client, and `faults` lists them for each fault, with its `text`, `began` and
    #: `ended`. `notes` lists caveats that did not affect the verdict.
    evidence: dict[str, Any]


class _Period(NamedTuple):
    """A period between two Unix times."""

    start: float
    end: float


def record_history(
    inventory: Inventory,
    file: Path,
    listener: Listener,
    logs: Path | None = None,
    model_name: str | None = None,
) -> Result[RecordedHistory]:
    """Check and record a history. The command succeeds regardless of the verdict."""
    model = None if model_name is None else import_model(model_name)
    operations = _read_operations(file)
    supplied_logs = _read_log_directory(logs) if logs else {}
    period = _period_of(operations)

    faults, host_errors = _read_faults(inventory, period, listener)
    verdict = _judge_history(inventory, operations, faults, host_errors.keys(), model)

    host_logs = {}
    if verdict.verdict == INVALID and not _is_unprovisioned(inventory):
        host_logs = _fetch_host_logs(inventory, period, supplied_logs.keys(), host_errors)

    all_logs = host_logs | supplied_logs
    path = keep_history(inventory, file.stem, operations, verdict, all_logs, host_errors)
    answer = cast(RecordedHistory, {"run": path.name, "missing": host_errors, **verdict.as_json()})
    return Result(answer, _report(verdict, path))


def _judge_history(
    inventory: Inventory,
    operations: Sequence[Operation],
    faults: Sequence[RecordedFault],
    unread_hosts: Collection[str],
    model: ModelClass | None,
) -> Verdict:
    """Check a history, and tell the checker which hosts' faults could not be read."""
    gaps = []
    if unread_hosts:
        gaps.append(f"the fault history could not be read from {format_list(unread_hosts)}")

    clients = _clients_on_hosts(inventory, operations)
    return judge(operations, faults=faults, clients=clients, gaps=gaps, model=model)


def _clients_on_hosts(inventory: Inventory, operations: Sequence[Operation]) -> list[str]:
    """Return the clients that `cluster.clients` ran, which have names like h1 and h1.2."""
    host_names = {host.name for host in inventory.hosts}
    clients = {operation.process for operation in operations}
    return sorted(client for client in clients if client.partition(".")[0] in host_names)


def _report(verdict: Verdict, path: Path) -> Iterator[str]:
    yield str(verdict)

    run = Run.load(path)
    violation_lines = describe_violation(run) if run else []
    if violation_lines:  # they end with the run's path
        yield from map(Verbatim, violation_lines)
    else:
        yield Verbatim(str(path))

    yield f"Run `fab timeline --run {shlex.quote(path.name)}` to plot the history."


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
    start, end = _period_of(operations)
    facts = {
        "name": name,
        "kind": "history",
        "start": start,
        "end": end,
        "ended": True,
        "recorded": time.time(),
        "inputs": len(operations),
        "has_all_inputs": not missing,
        "cluster": inventory.cluster.name,
        "hosts": {host.name: host.address for host in inventory.hosts},
        "missing": missing or {},
        "given": vars(verdict.given),
        "versions": {"faultline": version()},
        **more,
    }

    events = _events_of(operations, verdict, start, end)
    files = {
        **logs,
        HISTORY: "".join(f"{operation.line()}\n" for operation in operations),
        EVENTS: "".join(f"{json.dumps(event)}\n" for event in events),
        SAMPLES: csv_text(sample_table(operations, start, end, verdict.lost)),
        VERDICT: json.dumps(verdict.as_json(), indent=1),
    }
    return RunFolders(inventory.runs.folder).add(facts, files, inventory.runs.keep)


def _events_of(
    operations: Sequence[Operation], verdict: Verdict, start: float, end: float
) -> list[Event]:
    """Return the events for a history's timeline, in chronological order."""
    events = client_events(operations, verdict.witness)
    events += loss_events(verdict.lost, history_seconds=end - start)
    events += [of_fault(fault, end) for fault in verdict.given.faults if fault["began"] <= end]
    return sorted(events, key=lambda event: event["at"])


def _period_of(operations: Sequence[Operation]) -> _Period:
    start = min((operation.began for operation in operations), default=time.time())
    end = max((operation.ended for operation in operations), default=start)
    return _Period(start, end)


def _read_operations(file: Path) -> list[Operation]:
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


def _read_log_directory(folder: Path) -> dict[str, str]:
    """Return the contents of all .log files in a directory, by file name.

    Raises UsageError if the directory or one of the files cannot be read.
    """
    try:
        files = [path for path in folder.iterdir() if path.suffix == ".log"]
        return {path.name: path.read_text(errors="replace") for path in files}
    except OSError as error:
        raise UsageError(f"Cannot read --logs {error.filename}: {error.strerror}") from None


def _fetch_host_logs(
    inventory: Inventory, period: _Period, supplied: Collection[str], host_errors: Mapping[str, str]
) -> dict[str, str]:
    """Return the programs' logs and unexpected exits around a period, by file name.

    The files that the user has ``supplied`` are skipped. The hosts in ``host_errors`` have already
    failed to respond, so they are not contacted again.
    """
    window = _Period(period.start - BEFORE_SECONDS, period.end + BEFORE_SECONDS)
    with Hosts(inventory) as hosts:
        collector = _LogCollector(hosts, window, supplied, host_errors)
        _, new_errors = split_results(hosts.each(collector.collect_from))

    logs = collector.logs
    for host_name, error in new_errors.items():
        logs[f"{host_name}-{EXITS}"] = unread_log(error)
    logs[EXITS] = saved_log(sorted(collector.exit_lines), window.start, window.end)
    return logs


@dataclass
class _LogCollector:
    """Collects the hosts' logs and exits, and keeps what it has read if a host fails partway."""

    hosts: Hosts
    window: _Period
    #: The names of the files that the user has supplied.
    supplied: Collection[str]
    #: The error for each host that has already failed to respond.
    host_errors: Mapping[str, str]
    logs: dict[str, str] = field(default_factory=dict)
    exit_lines: list[Line] = field(default_factory=list)

    def collect_from(self, host: Host) -> None:
        connector = self.hosts.connector(host)
        self._collect_program_logs(host)
        if host.name not in self.host_errors and EXITS not in self.supplied:
            self._collect_exits(host, connector)

    def _collect_program_logs(self, host: Host) -> None:
        inventory = self.hosts.inventory
        for program in inventory.programs_of(host):
            file_name = f"{host.name}-{program.name}.log"
            if file_name in self.supplied:
                continue

            if host.name in self.host_errors:
                self.logs[file_name] = unread_log(self.host_errors[host.name])
            else:
                self.logs[file_name] = _fetch_log(self.hosts, host, program.name, self.window)

    def _collect_exits(self, host: Host, connector: Connector) -> None:
        folder = self.hosts.inventory.folder(host)
        unexpected, while_disk_full = exits(connector, folder, self.window.start)
        self.exit_lines.extend(map(exit_line, [*unexpected, *while_disk_full]))


def _fetch_log(hosts: Hosts, host: Host, program: str, period: _Period) -> str:
    """Return what a program logged during a period, or the reason why its log cannot be read."""
    try:
        lines = HostLog(hosts, host, program).last(KEPT_LINES)
    except CommandError as error:
        return unread_log(error)
    return saved_log(lines, period.start, period.end)


def _read_faults(
    inventory: Inventory, period: _Period, listener: Listener
) -> tuple[list[RecordedFault], dict[str, str]]:
    """Return the faults that belong to a period, and the error for each unreadable host."""
    if _is_unprovisioned(inventory):
        listener.warn(
            f"Checking the history without faults, because cluster {inventory.cluster.name} is not"
            " provisioned. To include another cluster's faults, use --inventory."
        )
        return [], {}

    def read_from(host: Host) -> Sequence[RecordedFault]:
        return checked_history(hosts.connector(host), inventory.folder(host), period.start)

    with Hosts(inventory) as hosts:
        faults_by_host, errors = split_results(hosts.each(read_from))

    host_errors = {host: str(error) for host, error in errors.items()}
    for host, message in host_errors.items():
        reason = message.removeprefix(f"{host}: ")
        listener.warn(f"Cannot read the fault history from {host}: {reason}")

    faults = [fault for host_faults in faults_by_host.values() for fault in host_faults]
    return _without_later_faults(faults, period.end), host_errors


def _without_later_faults(faults: Sequence[RecordedFault], end: float) -> list[RecordedFault]:
    """Leave out the faults that started after the ``end`` of a history.

    If no fault started in time, keep those that were only slightly late, so that the checker can
    report that they missed the history.
    """
    in_time = [fault for fault in faults if fault["began"] <= end]
    slightly_late = [fault for fault in faults if end < fault["began"] <= end + LATER_SECONDS]
    return in_time or slightly_late


def _is_unprovisioned(inventory: Inventory) -> bool:
    """Return True only if the cluster certainly has no fault records.

    An unreachable SSH host may have some, and so may a cluster that only root can see.
    """
    return (
        capabilities(inventory).is_local
        and not any(os.path.exists(inventory.cluster_folder(host)) for host in inventory.hosts)
        and not own_namespaces.hides(f"faultline/{inventory.cluster.name}")
    )
