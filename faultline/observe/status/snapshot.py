"""Ask a host for its snapshot (provision/agent/snapshot.py): once, or again and again."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from dataclasses import asdict

from faultline.faults import remote
from faultline.faults.network import reachability
from faultline.jobs.state.job_state import unanswered
from faultline.wc_client.hosts import ANSWER_SECONDS, HostError, failure_reason
from provision.build.cache import PACKAGES
from provision.connect.contract import Connector
from provision.host.layout import FORMAT
from provision.host.programs.readiness import own_checks
from provision.host.supervisord.processes import of_infos
from provision.inventory.model import Host, Inventory
from wc.core.records import Snapshot

#: Time limit for a connection while snapshots follow each other: a slower link counts as cut.
PROBE_SECONDS = 0.4


def take(connector: Connector, inventory: Inventory, job: str) -> Snapshot:
    """Return a host's snapshot, with the named or latest job. Raises ConnectorError."""
    host = connector.host
    done = connector.run(_command(inventory, host, job, 0), check=False, timeout=ANSWER_SECONDS)
    if done.exit_code == 0:
        return _parse(inventory, host, done.stdout.splitlines()[-1])
    reason = failure_reason(done.stderr, done.exit_code)
    if done.exit_code != remote.NOT_FOUND:
        raise HostError(host.name, f"{reason} (run: fab provision)")
    state = unanswered(HostError(host.name, "is not provisioned (run: fab provision)"))
    return Snapshot(
        at=0.0, processes=[], starts=[], not_ready={}, faults=[], past_faults=[], reaches={},
        state=state, work=None, row={}, log=[],
    )  # fmt: skip


def follow(connector: Connector, inventory: Inventory, seconds: float) -> Iterator[Snapshot]:
    """Yield a host's snapshots at this interval. Raises ConnectorError, ValueError."""
    for line in connector.stream(_command(inventory, connector.host, "", seconds)):
        if not line.startswith("{"):
            raise ValueError(line)
        yield _parse(inventory, connector.host, line)


def _command(inventory: Inventory, host: Host, job: str, every: float) -> str:
    folder = inventory.folder(host)
    request = {
        "folder": folder,
        "user": inventory.worker_user,
        "counting": inventory.cluster.counting,
        "job": job,
        "targets": reachability.targets(inventory),
        "cuts": reachability.cuts(inventory, host),
        "probe_seconds": PROBE_SECONDS if every else reachability.ANSWER_SECONDS,
        # To ask programs each second would fill their logs.
        "checks": [] if every else own_checks(inventory, host),
        "every": every,
    }
    source = (PACKAGES / "provision/agent/snapshot.py").read_text()
    words = [f"{folder}/env/bin/python", "-I", "-c", source, json.dumps(request)]
    return f"FAULTLINE_FORMAT={FORMAT} {shlex.join(words)}"


def _parse(inventory: Inventory, host: Host, line: str) -> Snapshot:
    raw: Snapshot = json.loads(line)
    return raw | {
        "processes": [asdict(process) for process in of_infos(raw["processes"], raw["starts"])],
        "faults": remote.of_host(host.name, raw["faults"]),
        "reaches": reachability.of_probe(inventory, raw["reaches"]),
    }
