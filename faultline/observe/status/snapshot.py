"""Fetch or stream status snapshots from a host (see provision/agent/snapshot.py)."""

from collections.abc import Generator
from dataclasses import asdict

from faultline.faults.network import reachability
from faultline.jobs.state.job_state import unanswered
from faultline.wc_client.hosts import HostError
from provision.agent.programs.ready import AwaitReady
from provision.agent.snapshot import TakeSnapshots
from provision.connect import agent
from provision.connect.contract import Connector
from provision.host.layout import FORMAT
from provision.host.programs.readiness import readiness_checks
from provision.host.supervisord.processes import parse_processes
from provision.inventory.model import Host, Inventory
from wc.core.records import Snapshot

#: The connection timeout when streaming snapshots. Slower links are reported as blocked.
PROBE_SECONDS = 0.4


def take(connector: Connector, inventory: Inventory, job: str) -> Snapshot:
    """Fetch a host's snapshot, including the given job or the latest job.

    Raises ConnectorError if the host is unreachable or the request fails.
    """
    host = connector.host
    with agent.ignore_unprovisioned():
        raw = agent.call(connector, inventory.folder(host), _request(inventory, host, job, 0))
        return _parse(inventory, host, raw)
    state = unanswered(HostError(host.name, agent.NOT_PROVISIONED))
    return Snapshot(
        at=0.0, processes=[], starts=[], not_ready={}, faults=[], past_faults=[], reaches={},
        state=state, work=None, row={}, log=[],
    )  # fmt: skip


def follow(
    connector: Connector, inventory: Inventory, seconds: float, word: str | None = None
) -> Generator[Snapshot, None, None]:
    """Yield a host's snapshots at the given interval, with its replica's count of ``word``.

    Raises ConnectorError if the host is unreachable or the request fails.
    """
    host, request = connector.host, _request(inventory, connector.host, "", seconds)
    request.word = word
    for raw in agent.follow(connector, inventory.folder(host), request):
        yield _parse(inventory, host, raw)


def _request(inventory: Inventory, host: Host, job: str, every: float) -> TakeSnapshots:
    seconds = PROBE_SECONDS if every else reachability.ANSWER_SECONDS
    return TakeSnapshots(
        counting=inventory.cluster.counting,
        format=FORMAT,
        job=job,
        probe=reachability.probe(inventory, host, seconds),
        # Checking readiness every second would flood the programs' logs.
        ready=AwaitReady(checks={} if every else readiness_checks(inventory, host)),
        every=every,
    )


def _parse(inventory: Inventory, host: Host, raw: Snapshot) -> Snapshot:
    keys = ("id", "fault", "target", "text", "seconds_left", "stale")
    return raw | {
        "processes": [
            asdict(process) for process in parse_processes(raw["processes"], raw["starts"])
        ],
        "faults": [{key: one[key] for key in keys} | {"host": host.name} for one in raw["faults"]],
        "reaches": reachability.of_probe(inventory, raw["reaches"]),
    }
