"""The status of the whole cluster: processes, replicas, the job, faults, reachability."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from faultline.control import workers
from faultline.control.cluster import Answer, Cluster, HostError
from faultline.control.formats import short_digest
from faultline.control.jobs import drift, job_results
from faultline.control.jobs.job_state import job_state, latest, unanswered
from faultline.control.status import snapshot
from faultline.control.status.error_counts import errors
from faultline.faults.network import reachability
from provision.host.layout import program_names
from provision.inventory.model import Inventory


def gather(cluster: Cluster, job: str = "") -> dict[str, Any]:
    """Return the status, as `fab status --json` prints it:

    hosts: {name: {"address", "processes": [...], "not_ready": {program of the user's own: reason},
    "idle": whether it should run none, "error"}}; replicas: {host: {"reachable",
    "applied", "digest", "published", "extent": how many words are published (wc.backends.api) or
    null, "redis", "error", "refuses": why it takes no writes, or ""}}; servers: those of a replica
    that has several, as seen from the host that reaches most of their Sentinels,
    [{"host", "role": primary, replica, away, or unknown while no primary answers,
    "lag": bytes that it is behind or null, "sentinel": whether its Sentinel answers}]; repair: what
    each host's background repair has done, {host: {"at", "rounds", "compared", "missing", "copied",
    "dropped", "bytes", "seconds", "last"}}, without hosts where it never ran; checkpoints: the
    latest of each host's Redis, the newest last, {host: [{"at", "seconds_ago", "milliseconds",
    "fork_milliseconds", "bytes", "error"}]}, without hosts that had none; job: {"name",
    "state" and "waits_for" (control/jobs/job_state.py), "total", "applied", "dead", "complete",
    "ended", "origins", "stats", "losses"} or null; converged: whether all replicas answered and
    hold the same; unreadable: {job: why} of jobs that a host cannot read, as a later version began
    them; planning: how many files the planning of a job has seen, or null; errors: of calls to each
    replica (control/status/error_counts.py); faults: those in force, [{"id", "fault", "host",
    "target", "seconds_left", "stale", "text"}]; reachability: {from: {to: bool}}, as measured by
    the workers' user of each host, without the rows of hosts that could not be asked; workers:
    their parts of the job (control/workers.py). A replica also has "short_digest", and "missing":
    the splits that only others have, or null. The job has "repairs" (control/jobs/drift.py).
    """
    inventory = cluster.inventory
    answers = cluster.on_all(lambda host: snapshot.take(cluster.connector(host), inventory, job))
    return compose(inventory, answers)


def compose(inventory: Inventory, answers: Mapping[str, Answer | HostError]) -> dict[str, Any]:
    """Return the status from each host's snapshot."""
    hosts: dict[str, Any] = {}
    states: dict[str, Answer] = {}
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
    replicas = {name: _replica(states[name], newest) for name in states if name in with_redis}
    repairing = {host.name for host in inventory.repairing}
    digests = {replica["digest"] for replica in replicas.values()}
    job = _job(newest, {name: states[name] for name in states if name in with_redis})
    for name, replica in replicas.items():
        replica["short_digest"] = short_digest(replica["digest"])
        replica["missing"] = job and job["missing"].get(name)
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
        "repair": {n: s["repair"] for n, s in states.items() if n in repairing and s.get("repair")},
        "checkpoints": {
            host.name: kept
            for host in inventory.redis_hosts
            if (kept := states[host.name].get("checkpoints"))
        },
        # While a job counts, digests differ by the commits between the readings of two hosts.
        "in_step": bool(job and job["state"] in ("enqueueing", "counting"))
        and all(replica["missing"] == 0 for replica in replicas.values()),
        "converged": len(digests) <= 1 and all(r["reachable"] for r in replicas.values()),
        # A host of an earlier version does not say which jobs it cannot read.
        "unreadable": {j: w for s in states.values() for j, w in s.get("unreadable", {}).items()},
        "planning": max(state.get("planning") or 0 for state in states.values()) or None,
        "errors": errors(states.values()),
        "faults": faults,
        "reachability": reachability.reached_by_host(rows),
    }


def _servers(states: dict[str, Answer]) -> list[dict[str, Any]]:
    seen = [state.get("servers") or [] for state in states.values()]
    return max(seen, key=lambda servers: sum(server["sentinel"] for server in servers))


def _replica(state: Answer, job: str) -> dict[str, Any]:
    of_job = state["job"] if state["job"] and state["job"]["name"] == job else None
    return {
        "reachable": state["reachable"],
        "applied": sum(o["applied"] for o in of_job["origins"].values()) if of_job else 0,
        "digest": of_job["digest"] if of_job else "",
        "published": bool(of_job and of_job["published"]),
        "extent": of_job and of_job.get("extent"),  # a host of an earlier version has none
        "redis": state.get("redis"),
        "error": state.get("error", ""),
        "refuses": state.get("refuses", ""),
    }


def _job(name: str, states: dict[str, Answer]) -> dict[str, Any] | None:
    """Return the job's status over all replicas."""
    job_status = job_state(name, states)
    if job_status is None:
        return None
    by_host = {h: s["job"] for h, s in states.items() if s["job"] and s["job"]["name"] == name}
    jobs = list(by_host.values())
    return {
        "name": name,
        **job_status.figures(),
        "total": job_status.total,
        "applied": job_status.applied,
        "dead": job_status.dead,
        "origins": job_status.origins,
        # Each replica keeps the statistics of its own host's queue.
        "stats": {key: sum(job["stats"].get(key, 0) for job in jobs) for key in jobs[0]["stats"]},
        "losses": job_results.losses(jobs),
        "stream": job_status.stream,
        "missing": job_status.missing,
        "repair": "manual" if job_status.manual_repair else "auto",
        "repairs": drift.repairs(by_host),
    }
