"""Begin, list and end the faults of a host, from the controller.

The target keeps the deadline itself (provision/agent/faults/deadline.py): once it has the order, the fault
ends in time, even without the controller or the connection.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from dataclasses import asdict
from typing import Any, NamedTuple, TypedDict

from provision.agent.faults.engine import FaultRequest
from provision.connect.contract import CommandFailed, Connector
from provision.connect.hosts import Hosts
from provision.host.supervisord.supervision import faults_program
from provision.inventory.model import Host

#: Limits of the commands on a host, seconds.
BEGIN_SECONDS, ANSWER_SECONDS = 90.0, 60.0
NOT_FOUND = 127  # the shell's exit code for a program that is not there


class InForce(TypedDict):
    """A fault as its host lists it (host/engine.py)."""

    id: str
    fault: str
    host: str
    target: str
    text: str
    seconds_left: float
    stale: bool
    heal: str


class Ending(NamedTuple):
    """The faults that a host has ended, and those that are still in force."""

    ended: list[InForce]
    left: list[InForce]


def begin(connector: Connector, folder: str, order: FaultRequest) -> str:
    """Begin a fault on a host, and return the output of its `before`.

    Raises ConnectorError. After CommandFailed nothing is broken.
    """
    fields = asdict(order)
    if not order.every:  # a host of an earlier version does not know it
        del fields["every"]
    command = faults_program(folder, "begin")
    result = connector.run(command, stdin=json.dumps(fields), timeout=BEGIN_SECONDS)
    before: str = json.loads(result.stdout)["before"]
    return before


def in_force(connector: Connector, folder: str) -> list[InForce]:
    """List a host's faults; [] for a host that is not provisioned. Raises ConnectorError."""
    command = faults_program(folder, "list")
    result = connector.run(command, check=False, timeout=ANSWER_SECONDS)
    if result.exit_code == NOT_FOUND:
        return []
    if result.exit_code != 0:
        raise CommandFailed(connector.host.name, result)
    return [fault | {"host": connector.host.name} for fault in json.loads(result.stdout)]


def of_host(host: str, listing: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Convert a host's own list of faults to that of `fab status`."""
    keys = ("id", "fault", "target", "text", "seconds_left", "stale")
    return [{key: fault[key] for key in keys} | {"host": host} for fault in listing]


def may_count(hosts: Hosts) -> bool:
    """Return True if a host runs a job, or does not answer and may run one."""
    # A change of the job's files makes its manifest newer than its outcome.
    running = (
        'for job in */; do [ -e "$job/spec.json" ] &&'
        ' [ ! "$job/outcome.json" -nt "$job/manifest.jsonl" ] && echo "$job"; done; :'
    )

    def jobs(host: Host) -> str:
        command = f"cd {hosts.inventory.folder(host)}/jobs 2>/dev/null && {running}"
        return hosts.connector(host).run(command, timeout=ANSWER_SECONDS).stdout

    return any(hosts.each(jobs, hosts.inventory.origins).values())


def end(connector: Connector, folder: str, ids: list[str]) -> list[str]:
    """End faults on a host. Return the IDs of those that were in force. Raises ConnectorError."""
    if not ids:
        return []
    result = connector.run(faults_program(folder, "heal", *ids), timeout=BEGIN_SECONDS)
    healed: list[str] = json.loads(result.stdout)["healed"]
    return healed


def end_matching(
    hosts: Hosts, affected: Iterable[Host], matches: Callable[[InForce], bool]
) -> dict[str, Ending | Exception]:
    """End the faults that match on these hosts. Return each one's result or error, by its name."""

    def work(host: Host) -> Ending:
        connector, folder = hosts.connector(host), hosts.inventory.folder(host)
        faults = in_force(connector, folder)
        ids = end(connector, folder, [fault["id"] for fault in faults if matches(fault)])
        ended = [fault for fault in faults if fault["id"] in ids]
        return Ending(ended, [fault for fault in faults if fault not in ended])

    return hosts.each(work, affected)
