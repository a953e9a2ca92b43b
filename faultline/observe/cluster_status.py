"""Gather the status of the cluster's processes, replicas, job, faults and network links.

Each host's agent sends a snapshot (see provision/agent/snapshot.py), and `compose` combines them.
"""

from __future__ import annotations

import time
from collections.abc import Generator, Iterable, Mapping, Sequence
from dataclasses import asdict
from typing import Any, NotRequired, TypedDict

from faultline.faults.network import reachability
from faultline.jobs.progress import workers
from faultline.jobs.progress.job_state import (
    StateFigures,
    facts_of,
    job_state,
    latest,
    losses,
    recheck,
    unanswered,
)
from faultline.wc_client import drift, old_hosts
from faultline.wc_client.job_hosts import HostError, JobHosts
from faultline.wc_client.split_rows import Rows, SplitRows, holes
from provision.agent.programs.ready import AwaitReady
from provision.agent.snapshot import TakeSnapshots
from provision.connect import agent
from provision.connect.contract import Connector
from provision.connect.hosts import split_results
from provision.host.layout import program_names
from provision.host.readiness import readiness_checks
from provision.host.supervised_processes import parse_processes
from provision.inventory.schema import Host, Inventory
from provision.reporting.formats import short_digest
from wc.core.replies import COUNTING_PHASES, HostState, Snapshot, StreamFacts
from wc.core.versions import FORMAT

#: The connection timeout when streaming snapshots. Slower links are reported as blocked.
PROBE_SECONDS = 0.4


class HostStatus(TypedDict):
    """The status of one host.

    ``not_ready`` gives the reason for each user program that is not ready, and for any program that
    keeps exiting. ``idle`` is true if the host is not configured to run any processes.
    """

    address: str
    processes: list[dict[str, Any]]
    not_ready: dict[str, str]
    idle: bool
    error: str
    kernel: NotRequired[str | None]


def is_down(host: HostStatus) -> bool:
    """Return True if a host is unreachable, or if it should run processes but has none."""
    return bool(host["error"]) or not (host["processes"] or host["idle"])


class ReplicaStatus(TypedDict):
    """The status of one replica.

    ``applied`` is the number of the job's splits on this replica, and ``missing`` is the number
    found only on other replicas.
    """

    reachable: bool
    applied: int
    digest: str
    published: bool
    extent: dict[str, int] | None
    redis: dict[str, Any] | None
    error: str
    refuses: str
    short_digest: str
    missing: int | None


class JobStatus(StateFigures):
    """A job's state, with totals from all hosts. ``repair`` is either "auto" or "manual".

    - ``rows``: which splits each replica has (see faultline/wc_client/split_rows.py).
    - ``disputed``: True if replicas with the same splits have different digests.
    - ``restarted``: the replicas whose Redis has restarted, and so may have lost splits, since the
      job began.
    - ``copies``: what the latest repair copied (see faultline/wc_client/drift.py).
    """

    name: str
    total: int | None
    applied: int
    dead: dict[str, Any]
    origins: dict[str, dict[str, Any]]
    stats: dict[str, int]
    losses: dict[str, int]
    stream: StreamFacts | None
    missing: dict[str, int]
    repair: str
    repairs: list[dict[str, Any]]
    rows: Rows
    disputed: bool
    restarted: list[str]
    copies: list[dict[str, Any]]


class Status(TypedDict):
    """The cluster's status, combining every host's HostState (see wc/core/replies.py).

    - ``servers``: the servers in a multi-server replica, as seen by the host that can reach the
      most Sentinels. Each entry has "host", "role", "lag" (in bytes) and "sentinel" (whether its
      Sentinel responds). The role is "primary", "replica" or "away", or "unknown" if no primary
      responds.
    - ``converged``: True if all replicas responded and have the same data.
    - ``in_step``: True if the job is still counting, no replica is missing a split, and replicas
      with the same splits have the same digest.
    - ``faults``: the active faults.
    - ``vanished``: the faults that should be active but have disappeared. Each entry has "id",
      "host", "text" and "reason".
    - ``reachability``: {source: {destination: bool}}, measured as the worker user on each reachable
      host.
    """

    cluster: str
    hosts: dict[str, HostStatus]
    job: JobStatus | None
    workers: list[workers.Worker]
    replicas: dict[str, ReplicaStatus]
    servers: list[dict[str, Any]]
    repair: dict[str, dict[str, Any]]
    checkpoints: dict[str, list[dict[str, Any]]]
    in_step: bool
    converged: bool
    unreadable: dict[str, str]
    planning: int | None
    errors: dict[str, Any]
    faults: list[dict[str, Any]]
    vanished: list[dict[str, str]]
    reachability: dict[str, dict[str, bool]]


def gather(cluster: JobHosts, job: str = "") -> Status:
    """Fetch the cluster's status, including the given job or the latest job."""
    inventory = cluster.inventory
    answers = cluster.on_all(lambda host: take_snapshot(cluster.connector(host), inventory, job))
    status = compose(inventory, answers)
    if status["job"] and any(status["job"]["missing"].values()):
        found, _ = split_results(answers)
        states = {name: one["state"] for name, one in found.items() if name in status["replicas"]}
        for name, state in recheck(cluster, states).items():
            found[name]["state"] = state
        return compose(inventory, answers)
    return status


def take_snapshot(connector: Connector, inventory: Inventory, job: str) -> Snapshot:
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


def follow_snapshots(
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
    return {
        **raw,
        "processes": [
            asdict(process) for process in parse_processes(raw["processes"], raw["starts"])
        ],
        "faults": [{key: one[key] for key in keys} | {"host": host.name} for one in raw["faults"]],
        "reaches": reachability.of_probe(inventory, raw["reaches"], faults=raw["faults"]),
        "state": old_hosts.upgrade("state", dict(raw["state"])),
    }


def compose(
    inventory: Inventory,
    answers: Mapping[str, Snapshot | HostError],
    split_rows: SplitRows | None = None,
) -> Status:
    """Combine the hosts' snapshots into the cluster's status.

    Pass ``split_rows`` to lay out the replicas' rows for something other than a terminal.
    """
    snapshots, _ = split_results(answers)
    states = {
        name: unanswered(answer) if isinstance(answer, HostError) else answer["state"]
        for name, answer in answers.items()
    }
    with_redis = {host.name: states[host.name] for host in inventory.replicas}
    newest = latest(states.values())
    reached = reachability.reached_by_host(
        {name: one["reaches"] for name, one in snapshots.items() if one["reaches"]}
    )
    cuts = [(source, to) for source, row in reached.items() for to in row if not row[to]]
    job = _job(newest, with_redis, split_rows, cuts)
    missing = job["missing"] if job else {}
    replicas = {n: _replica(state, newest, missing.get(n)) for n, state in with_redis.items()}
    has_ended = not job or job["ended"]
    digests = {replica["digest"] for replica in replicas.values()}
    return {
        "cluster": inventory.cluster.name,
        "hosts": {
            host.name: _host(inventory, host, answers[host.name]) for host in inventory.hosts
        },
        "job": job,
        "workers": [
            worker
            for name, snapshot in snapshots.items()
            if replicas
            for worker in workers.of_snapshot(name, snapshot, newest, has_ended=has_ended)
        ],
        "replicas": replicas,
        "servers": max((state["servers"] for state in states.values()), key=_sentinels),
        "repair": {h.name: done for h in inventory.repairing if (done := states[h.name]["repair"])},
        "checkpoints": {
            h.name: kept for h in inventory.redis_hosts if (kept := states[h.name]["checkpoints"])
        },
        # Digests cannot be compared while a job is counting, because commits arrive between reading
        # one host and the next.
        "in_step": bool(job and job["state"] in COUNTING_PHASES and not job["disputed"])
        and all(replica["missing"] == 0 for replica in replicas.values()),
        "converged": len(digests) <= 1 and all(r["reachable"] for r in replicas.values()),
        "unreadable": {j: w for s in states.values() for j, w in s["unreadable"].items()},
        "planning": max(state["planning"] or 0 for state in states.values()) or None,
        "errors": _errors(states.values()),
        "faults": [fault for snapshot in snapshots.values() for fault in snapshot["faults"]],
        "vanished": [
            {"id": one["id"], "host": name, "text": one["text"], "reason": gone["reason"]}
            for name, snapshot in snapshots.items()
            for one in snapshot["past_faults"]
            if (gone := one.get("vanished")) and gone["until"] > snapshot["at"]
        ],
        "reachability": reached,
    }


def _host(inventory: Inventory, host: Host, answer: Snapshot | HostError) -> HostStatus:
    idle = not program_names(inventory, host)
    status = HostStatus(address=host.address, processes=[], not_ready={}, idle=idle, error="")
    if isinstance(answer, HostError):
        status["error"] = answer.reason
    else:
        status["processes"] = answer["processes"]
        status["not_ready"] = answer["not_ready"]
        status["kernel"] = answer["state"]["kernel"]
    return status


def _sentinels(servers: list[dict[str, Any]]) -> int:
    return sum(server["sentinel"] for server in servers)


def _errors(states: Iterable[HostState]) -> dict[str, dict[str, dict[str, Any]]]:
    """Sum the hosts' error counts into {replica: {kind: {"count", "text", "seconds_ago"}}}.

    The kind is a Redis error code, `protocol` or `no answer`. "text" and "seconds_ago" describe the
    most recent error.
    """
    total: dict[str, dict[str, dict[str, Any]]] = {}
    for state in states:
        for replica, kinds in state["errors"].items():
            for kind, error in kinds.items():
                sum_so_far = total.setdefault(replica, {}).get(kind, {**error, "count": 0})
                last = min(error, sum_so_far, key=lambda entry: float(entry["seconds_ago"]))
                total[replica][kind] = {**last, "count": sum_so_far["count"] + error["count"]}
    return total


def _replica(state: HostState, job: str, missing: int | None) -> ReplicaStatus:
    of_job = state["job"] if state["job"] and state["job"]["name"] == job else None
    digest = of_job["digest"] if of_job else ""
    return {
        "reachable": state["reachable"],
        "applied": sum(o["applied"] for o in of_job["origins"].values()) if of_job else 0,
        "digest": digest,
        "published": bool(of_job and of_job["published"]),
        "extent": of_job["extent"] if of_job else None,
        "redis": state["redis"],
        "error": state.get("error", ""),
        "refuses": state["refuses"],
        "short_digest": short_digest(digest),
        "missing": missing,
    }


def _job(
    name: str,
    states: dict[str, HostState],
    split_rows: SplitRows | None = None,
    cuts: Sequence[tuple[str, str]] = (),
) -> JobStatus | None:
    """Return the job's status across all replicas. ``cuts`` are the blocked links."""
    job_status = job_state(name, states)
    if job_status is None:
        return None
    by_host = facts_of(name, states)
    jobs = list(by_host.values())
    totals = {o: max(job["origins"][o]["total"] or 0 for job in jobs) for o in job_status.origins}
    # A replica that does not know the job, for example after a wipe, has none of its splits.
    dots: dict[str, drift.Dots] = {
        host: {
            **by_host.get(host, {"dots": {}}),
            "cut_off_from": [source for source, to in cuts if to == host],
        }
        for host, state in states.items()
        if state["reachable"] and not state.get("error")
    }
    reported = {host: one for host, one in dots.items() if "dots" in one}
    rows = (split_rows or SplitRows()).of(name, totals, reported)
    return {
        "name": name,
        **job_status.figures(),
        "total": job_status.total,
        "applied": job_status.applied,
        "dead": job_status.dead,
        "origins": job_status.origins,
        # Each replica only keeps statistics for its own host's queue.
        "stats": {key: sum(job["stats"].get(key, 0) for job in jobs) for key in jobs[0]["stats"]},
        "losses": losses(jobs),
        "stream": job_status.stream,
        "missing": {host: holes(row) for host, row in rows["replicas"].items()},
        "repair": "manual" if job_status.manual_repair else "auto",
        "repairs": drift.repairs(by_host),
        "rows": rows,
        "disputed": drift.is_disputed(by_host),
        "restarted": [
            host
            for host, state in states.items()
            # Redis rounds its uptime down, and the hosts were read a moment ago.
            if state["redis"] and state["redis"]["uptime"] + 3 < time.time() - jobs[0]["created"]
        ],
        "copies": drift.latest_copies(by_host),
    }
