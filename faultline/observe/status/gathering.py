"""Gather the status of the cluster's processes, replicas, job, faults and network links."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Any, NotRequired, TypedDict

from faultline.faults.network import reachability
from faultline.jobs.progress import job_results, workers
from faultline.jobs.state.job_state import (
    StateFigures,
    facts_of,
    job_state,
    latest,
    recheck,
    unanswered,
)
from faultline.observe.status import snapshot
from faultline.observe.status.error_counts import errors
from faultline.wc_client import drift
from faultline.wc_client.hosts import HostError, JobHosts
from faultline.wc_client.split_rows import Rows, SplitRows, holes
from provision.host.layout import program_names
from provision.inventory.model import Inventory
from provision.reporting.formats import short_digest
from wc.core.records import HostState, Snapshot, StreamFacts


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
    """The cluster's status, combining every host's HostState (see wc/core/records.py).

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
    answers = cluster.on_all(lambda host: snapshot.take(cluster.connector(host), inventory, job))
    status = compose(inventory, answers)
    if status["job"] and any(status["job"]["missing"].values()):
        found = {name: one for name, one in answers.items() if not isinstance(one, HostError)}
        states = {name: one["state"] for name, one in found.items() if name in status["replicas"]}
        for name, state in recheck(cluster, states).items():
            found[name]["state"] = state
        return compose(inventory, answers)
    return status


def compose(
    inventory: Inventory,
    answers: Mapping[str, Snapshot | HostError],
    split_rows: SplitRows | None = None,
) -> Status:
    """Combine the hosts' snapshots into the cluster's status.

    Pass ``split_rows`` to lay out the replicas' rows for something other than a terminal.
    """
    hosts: dict[str, HostStatus] = {}
    states: dict[str, HostState] = {}
    faults: list[dict[str, Any]] = []
    rows: dict[str, reachability.Row] = {}
    with_redis = {host.name for host in inventory.replicas}
    for host in inventory.hosts:
        answer = answers[host.name]
        hosts[host.name] = {
            "address": host.address,
            "processes": [],
            "not_ready": {},
            "idle": not program_names(inventory, host),
            "error": "",
        }
        if isinstance(answer, HostError):
            hosts[host.name]["error"] = answer.reason
            states[host.name] = unanswered(answer)
        else:
            hosts[host.name]["processes"] = answer["processes"]
            hosts[host.name]["not_ready"] = answer["not_ready"]
            hosts[host.name]["kernel"] = answer["state"].get("kernel")
            states[host.name] = answer["state"]
            faults += answer["faults"]
            if answer["reaches"]:
                rows[host.name] = answer["reaches"]
    newest = latest(states.values())
    reached = reachability.reached_by_host(rows)
    cuts = [(source, to) for source, row in reached.items() for to in row if not row[to]]
    job = _job(newest, {n: states[n] for n in states if n in with_redis}, split_rows, cuts)
    missing = job["missing"] if job else {}
    replicas = {n: _replica(states[n], newest, missing.get(n)) for n in states if n in with_redis}
    repairing = {host.name for host in inventory.repairing}
    digests = {replica["digest"] for replica in replicas.values()}
    return {
        "cluster": inventory.cluster.name,
        "hosts": hosts,
        "job": job,
        "workers": [
            worker
            for name, answer in answers.items()
            if replicas and not isinstance(answer, HostError)
            for worker in workers.of_snapshot(
                name, answer, newest, has_ended=not job or job["ended"]
            )
        ],
        "replicas": replicas,
        "servers": _servers(states),
        "repair": {
            n: done for n, s in states.items() if n in repairing and (done := s.get("repair"))
        },
        "checkpoints": {
            host.name: kept
            for host in inventory.redis_hosts
            if (kept := states[host.name].get("checkpoints"))
        },
        # Digests cannot be compared while a job is counting, because commits arrive between reading
        # one host and the next.
        "in_step": bool(job and job["state"] in ("enqueueing", "counting") and not job["disputed"])
        and all(replica["missing"] == 0 for replica in replicas.values()),
        "converged": len(digests) <= 1 and all(r["reachable"] for r in replicas.values()),
        # Older hosts do not report unreadable jobs.
        "unreadable": {j: w for s in states.values() for j, w in s.get("unreadable", {}).items()},
        "planning": max(state.get("planning") or 0 for state in states.values()) or None,
        "errors": errors(states.values()),
        "faults": faults,
        "vanished": [
            {"id": one["id"], "host": name, "text": one["text"], "reason": gone["reason"]}
            for name, answer in answers.items()
            if not isinstance(answer, HostError)
            for one in answer["past_faults"]
            if (gone := one.get("vanished")) and gone["until"] > answer["at"]
        ],
        "reachability": reached,
    }


def _servers(states: dict[str, HostState]) -> list[dict[str, Any]]:
    seen = [state.get("servers") or [] for state in states.values()]
    return max(seen, key=lambda servers: sum(server["sentinel"] for server in servers))


def _replica(state: HostState, job: str, missing: int | None) -> ReplicaStatus:
    of_job = state["job"] if state["job"] and state["job"]["name"] == job else None
    digest = of_job["digest"] if of_job else ""
    return {
        "reachable": state["reachable"],
        "applied": sum(o["applied"] for o in of_job["origins"].values()) if of_job else 0,
        "digest": digest,
        "published": bool(of_job and of_job["published"]),
        "extent": of_job.get("extent") if of_job else None,
        "redis": state.get("redis"),
        "error": state.get("error", ""),
        "refuses": state.get("refuses", ""),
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
    reported = {host: one for host, one in dots.items() if "dots" in one}  # older hosts do not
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
        "losses": job_results.losses(jobs),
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
            if (redis := state.get("redis"))
            and redis["uptime"] + 3 < time.time() - jobs[0]["created"]
        ],
        "copies": drift.latest_copies(by_host),
    }
