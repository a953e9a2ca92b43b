"""Fetch a run's measurements, faults and checkpoints from the hosts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from faultline.cluster.faults.past_faults import history
from faultline.cluster.runs import events
from faultline.cluster.runs.events import (
    Event,
    RecordedCheckpoint,
    RecordedFault,
    RecordedRepair,
    end_of,
)
from faultline.cluster.runs.per_second import Row, inputs_left, rows_since
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.files import checked_json
from provision.agent.log_files import ReadJobFiles
from provision.inventory.schema import Host
from wc.requests.job_requests import ReadWork, WorkReply, recorded_files


@dataclass(frozen=True)
class _HostData:
    """The measurements, faults, checkpoints and repairs recorded by one host."""

    rows: Sequence[Row]
    faults: Sequence[RecordedFault]
    checkpoints: Sequence[RecordedCheckpoint]
    repairs: Sequence[RecordedRepair]
    work: WorkReply


@dataclass(frozen=True)
class RunData:
    """The data that the hosts recorded for a run. ``start`` is a Unix timestamp."""

    start: float
    #: Each host's rows, as returned by `per_second.rows_since`.
    rows: Mapping[str, list[Row]]
    #: The error for each host that did not respond.
    missing: Mapping[str, str]
    _host_data: Mapping[str, _HostData]

    @property
    def end(self) -> float:
        """The time of the last measurement on any host."""
        last_times = [float(host_rows[-1]["at"]) for host_rows in self.rows.values()]
        return max([self.start, *last_times])

    @property
    def work(self) -> dict[str, WorkReply]:
        """What each host's workers have counted."""
        return {host: data.work for host, data in self._host_data.items()}

    def faults(self, host: str, target: str) -> list[str]:
        """Describe the distinct faults that a process had during the run, and which ended early."""
        texts = [
            f"{fault['text']} (ended)" if self._outlasted(fault) else fault["text"]
            for fault in self._host_data[host].faults
            if fault["began"] <= self.end and fault["target"] == target
        ]
        return list(dict.fromkeys(texts))

    def _outlasted(self, fault: RecordedFault) -> bool:
        """Return True if a fault ended before the run did. A kill is too short to count."""
        return fault["ended"] is not None and fault["began"] < fault["ended"] < self.end

    def events(self, end: float) -> list[Event]:
        """Return the events between the start of the run and ``end``, in chronological order."""
        all_events: list[Event] = []
        for host, data in self._host_data.items():
            for fault in data.faults:
                left = inputs_left(self.rows, fault["began"])
                all_events.append(events.of_fault(fault, end, left))
            for checkpoint in data.checkpoints:
                all_events.append(events.of_checkpoint(host, checkpoint))
            for repair in data.repairs:
                all_events.append(events.of_repair(host, repair))
            all_events.extend(events.of_rows(host, self.rows[host]))
        all_events.extend(events.of_digests(self.rows))

        during_run = [
            event for event in all_events if event["at"] <= end and end_of(event) >= self.start
        ]
        return sorted(during_run, key=lambda event: (event["at"], event["host"]))


def fetch_run_data(cluster: JobHosts, job: str, start: float) -> RunData:
    """Fetch a run's data from all reachable hosts."""
    answers = cluster.on_all(lambda host: _ask_host(cluster, host, job, start))

    host_data = {}
    missing = {}
    for name, answer in answers.items():
        if isinstance(answer, HostError):
            missing[name] = answer.reason
        else:
            host_data[name] = answer

    rows = {name: rows_since(data.rows, start) for name, data in host_data.items()}
    return RunData(start, rows, missing, host_data)


def _ask_host(cluster: JobHosts, host: Host, job: str, start: float) -> _HostData:
    """Fetch a run's data from one host.

    Raises ConnectorError if the host is unreachable or a command on it fails.
    """
    connector = cluster.connector(host)
    faults = history(connector, cluster.inventory.folder(host), start)

    try:
        reply = cluster.call(host, ReadWork(job=job))
    except HostError:  # the host's word count is broken, but its files may still be readable
        recording = _read_recording_with_agent(cluster, host, job)
        reply = WorkReply(work={}, memory={}, recorded=recording)

    checkpoints_line, *lines = reply["recorded"].split("\n")
    rows, repairs = _parse_rows_and_repairs(lines)
    return _HostData(rows, faults, _parse_checkpoints(checkpoints_line), repairs, reply)


def _read_recording_with_agent(cluster: JobHosts, host: Host, job: str) -> str:
    """Return the contents of a job's recorded files on a host, separated by newlines."""
    names = recorded_files(job)
    files = cluster.call(host, ReadJobFiles(user=cluster.inventory.worker_user, patterns=names))
    return "\n".join("\n".join(files.get(name, [])) for name in names)


def _parse_checkpoints(line: str) -> list[RecordedCheckpoint]:
    checkpoints: list[RecordedCheckpoint] = []
    with suppress(ValueError):  # the file may be missing or damaged by a power cut
        checkpoints = checked_json.decode(line.encode())
    return checkpoints


def _parse_rows_and_repairs(lines: Sequence[str]) -> tuple[list[Row], list[RecordedRepair]]:
    """Separate the measurements, which are JSON objects, from the repairs, which are arrays."""
    rows = []
    repairs = []
    for line in lines:
        try:
            record = checked_json.decode(line.encode())
        except ValueError:  # the last line of a file may be empty or incomplete
            continue

        if isinstance(record, list):
            repairs.append(RecordedRepair(*record))
        else:
            rows.append(record)
    return rows, repairs
