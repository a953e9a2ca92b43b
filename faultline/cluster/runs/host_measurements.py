"""Fetch a run's measurements, faults and checkpoints from the hosts."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from faultline.cluster.faults.past_faults import history
from faultline.cluster.runs import events
from faultline.cluster.runs.events import Event
from faultline.cluster.runs.per_second import Row, left, rows_since
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from provision.inventory.schema import Host
from wc.requests.job_requests import ReadWork, WorkReply, recorded_files

#: A host is skipped if it does not respond within this many seconds.
ANSWER_SECONDS = 10.0


@dataclass(frozen=True)
class _HostData:
    """The measurements, faults, checkpoints and repairs recorded by one host."""

    rows: list[Row]
    faults: list[dict[str, Any]]
    checkpoints: list[dict[str, Any]]
    repairs: list[list[Any]]
    work: WorkReply


@dataclass(frozen=True)
class RunData:
    """The data that the hosts recorded for a run. ``start`` is a Unix timestamp."""

    start: float
    rows: Mapping[str, list[Row]]
    """Each host's rows, as returned by `seconds.rows_since`."""
    missing: Mapping[str, str]
    """The error for each host that did not respond."""
    _host_data: Mapping[str, _HostData]

    @property
    def end(self) -> float:
        """The time of the last measurement on any host."""
        return max([self.start, *(float(rows[-1]["at"]) for rows in self.rows.values())])

    @property
    def work(self) -> dict[str, WorkReply]:
        """What each host's workers have counted."""
        return {name: data.work for name, data in self._host_data.items()}

    def faults(self, host: str, target: str) -> list[str]:
        """Describe the distinct faults that affected a process during the run."""
        during = (fault for fault in self._host_data[host].faults if fault["began"] <= self.end)
        return list(dict.fromkeys(fault["text"] for fault in during if fault["target"] == target))

    def events(self, end: float) -> list[Event]:
        """Return the events up to ``end`` in chronological order (see runs/events.py)."""
        all_events: list[Event] = []
        for name, data in self._host_data.items():
            for fault in data.faults:
                all_events.append(events.of_fault(fault, end, left(self.rows, fault["began"])))
            all_events += (events.of_checkpoint(name, one) for one in data.checkpoints)
            all_events += (events.of_repair(name, *row) for row in data.repairs)
            all_events += events.of_rows(name, self.rows[name])
        all_events += events.of_digests(self.rows)
        during = (e for e in all_events if e["at"] <= end and (e["until"] or e["at"]) >= self.start)
        return sorted(during, key=lambda event: (event["at"], event["host"]))


def ask(cluster: JobHosts, job: str, start: float) -> RunData:
    """Fetch a run's data from all reachable hosts."""
    answers = cluster.on_all(lambda host: _ask(cluster, host, job, start))
    host_data = {name: answer for name, answer in answers.items() if isinstance(answer, _HostData)}
    return RunData(
        start,
        {name: rows_since(answer.rows, start) for name, answer in host_data.items()},
        {name: answer.reason for name, answer in answers.items() if isinstance(answer, HostError)},
        host_data,
    )


def _ask(cluster: JobHosts, host: Host, job: str, start: float) -> _HostData:
    """Fetch a run's data from one host.

    Raises ConnectorError if the host is unreachable or a command on it fails.
    """
    inventory, connector = cluster.inventory, cluster.connector(host)
    folder = inventory.folder(host)
    faults = history(connector, folder, start)
    reply = WorkReply(work={}, memory={}, recorded=None)
    with suppress(HostError):
        reply = cluster.call(host, ReadWork(job=job))
    if (text := reply["recorded"]) is None:  # the host's word count is outdated or broken
        read = "; echo; ".join(f"cat {name}" for name in recorded_files(job))
        text = connector.run(
            f"cd {folder}/jobs && {{ {read}; }} 2>/dev/null || :",
            user=inventory.worker_user,
            timeout=ANSWER_SECONDS,
        ).stdout
    checkpoints, *lines = text.split("\n")
    rows: list[Row] = []
    repairs: list[list[Any]] = []
    for line in lines:
        with suppress(ValueError):  # the last line of a file may be empty or incomplete
            (repairs if line.startswith("[") else rows).append(json.loads(line))
    with suppress(ValueError):  # the file may be missing or damaged by a power cut
        return _HostData(rows, faults, json.loads(checkpoints), repairs, reply)
    return _HostData(rows, faults, [], repairs, reply)
