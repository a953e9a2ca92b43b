"""Gather the status of the cluster's processes, replicas, job, faults and network links.

Each host's agent sends a snapshot (see provision/agent/snapshot.py), and `compose` combines them.
`fab status`, the dashboard and the metrics all use the result, so they always agree.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Container, Generator, Iterable, Mapping, Sequence
from dataclasses import asdict
from typing import Any, NotRequired, TypedDict, cast

from faultline.cluster.faults.network import reachability
from faultline.cluster.jobs.progress import worker_statistics
from faultline.cluster.jobs.progress.job_state import (
    StateFigures,
    facts_of,
    job_state,
    latest,
    losses,
    recheck,
    unanswered,
)
from faultline.cluster.wc_client import old_hosts, replica_drift
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.cluster.wc_client.replica_reader import best_reader
from faultline.cluster.wc_client.split_rows import Rows, SplitRows, holes
from faultline_common.reporting.formats import short_digest
from provision.agent.faults.engine import ActiveFault
from provision.agent.programs.ready import AwaitReady
from provision.agent.snapshot import TakeSnapshots
from provision.agent.solution import AskDriver
from provision.connect import agent
from provision.connect.contract import Connector
from provision.connect.hosts import split_results
from provision.host.layout import program_names, readiness_checks
from provision.host.supervised_processes import parse_processes
from provision.inventory.schema import Host, Inventory
from wc.protocol.replies import COUNTING_PHASES, HostState, ServerFacts, Snapshot, StreamFacts
from wc.protocol.versions import FORMAT

#: The connection timeout when streaming snapshots. Slower links are reported as blocked.
PROBE_SECONDS = 0.4
#: The connection timeout in a single snapshot. A silent link gets a second, longer try unless a
#: partition blocks it.
QUICK_PROBE_SECONDS = 0.25
#: How long a solution may take to read its counts for the dashboard, which reads them every second.
SOLUTION_SECONDS = 3.0
#: The details of a fault that the status includes.
FAULT_KEYS = ("id", "fault", "target", "text", "seconds_left", "stale", "host")


class HostStatus(TypedDict):
    """The status of one host."""

    #: The address of the host.
    address: str
    #: The host's processes. Each has `name`, `state` (supervisord's, such as `RUNNING` or
    #: `STOPPED`) and the number of `restarts`. A running process has a `pid` and an `uptime` such
    #: as `0:00:12`, and `detail` describes any other. `cpu` (percent of one core), `cpu_seconds`
    #: and `memory` (resident bytes) are None if they were not measured.
    processes: list[dict[str, Any]]
    #: The reason for each of your programs that is not ready, and for any program that keeps
    #: exiting.
    not_ready: dict[str, str]
    #: True if the host is not configured to run any processes.
    idle: bool
    #: Why the host is unreachable, or an empty string.
    error: str
    #: Whether the host counts words in `c` or in `python`, or None if that is unknown. Absent if
    #: the host is unreachable.
    kernel: NotRequired[str | None]


def is_down(host: HostStatus) -> bool:
    """Return True if a host is unreachable, or if it should run processes but has none."""
    return bool(host["error"]) or not (host["processes"] or host["idle"])


class ReplicaStatus(TypedDict):
    """The status of one replica, and of the job on that replica."""

    #: True if the replica's Redis responded.
    reachable: bool
    #: With Raft or Sentinel, the host that read the replica. Only present if the first host, after
    #: which the replica is named, is down or cannot reach the majority.
    read_by: NotRequired[str]
    #: The number of the job's splits that this replica has.
    applied: int
    #: A checksum of the job's counts on this replica, or an empty string if it lacks the job.
    digest: str
    #: True if the replica has published its current counts in the sorted set.
    published: bool
    #: The size of the sorted set: it has `words` of the job's `distinct` words, and at most `limit`
    #: (0 means no limit). None until the results are published.
    extent: dict[str, int] | None
    #: The server's `version`, `uptime` (seconds), `memory` (bytes), number of `clients`,
    #: `last_save` (Unix time) and `role`, or None if it is unreachable. With Raft, `raft` has the
    #: `leader`, the `term` and the state of the `nodes`, and is otherwise None.
    redis: dict[str, Any] | None
    #: Why the replica could not be read, or an empty string.
    error: str
    #: Why the replica rejects writes, or an empty string if it accepts them.
    refuses: str
    #: The abbreviated digest that `fab status` prints, or `-` if there is none.
    short_digest: str
    #: The number of splits that only other replicas have, or None if that is unknown.
    missing: int | None
    #: The number of files that a solution has counted more than once, or None if that is unknown.
    twice: int | None


class JobStatus(StateFigures):
    """A job's state, with totals from all hosts."""

    #: The name of the job.
    name: str
    #: The number of splits in the job, or None until every host has queued all of its splits.
    total: int | None
    #: The number of splits that have been counted.
    applied: int
    #: The failed splits, as `{"HOST/NUMBER": {"error": message}}`.
    dead: dict[str, Any]
    #: For each host that queues splits, how many it has in `total` (None until that is known), how
    #: many are counted (`applied`) and how many have failed (`dead`).
    origins: dict[str, dict[str, Any]]
    #: The numbers of `takeovers` (splits taken over from another worker), `speculations` (extra
    #: copies of slow splits), `duplicates` (results that were discarded) and `failures` (failed
    #: attempts), and the milliseconds of wasted work in `wasted_ms`.
    stats: dict[str, int]
    #: How many splits were `recounted`, and how many were `copied`, after Redis lost data.
    losses: dict[str, int]
    #: The progress of a stream, or None if the job is not a stream.
    stream: StreamFacts | None
    #: How many splits each reachable replica is missing, by host.
    missing: dict[str, int]
    #: How many files a solution has acknowledged although no replica has their counts.
    lost: int
    #: The replicas of a solution whose counts are not the sum of the files that they have.
    miscounted: list[str]
    #: How the job's replicas are repaired: `auto` or `manual`.
    repair: str
    #: What was repaired. Each entry has the `host` and `process` that acted, and the `action`: it
    #: `copied` a number of `splits` to `replica`, or `adopted` the splits of the host named in
    #: `replica`.
    repairs: list[dict[str, Any]]
    #: Which splits each replica has.
    rows: Rows
    #: True if replicas with the same splits have different counts.
    disputed: bool
    #: The replicas whose Redis has restarted since the job began, and so may have lost splits.
    restarted: list[str]
    #: What the latest repair copied. Each entry has the `process`, the `source`, the receiving
    #: `replica`, the number of `splits` and `seconds_ago`.
    copies: list[dict[str, Any]]


class Status(TypedDict):
    """The status of the cluster's hosts, replicas, job, faults and network links."""

    #: The name of the cluster.
    cluster: str
    #: The lab of the solution that the cluster runs, or None if it does not run one.
    solution: int | None
    #: What the replicas' figures count: `split`, or `file` for a solution.
    unit: str
    #: The exceptions and hangs in a solution's code during the job, each with its file and line.
    problems: list[str]
    #: The status of each host, by name.
    hosts: dict[str, HostStatus]
    #: The requested job or the latest one, or None if no reachable replica has a job.
    job: JobStatus | None
    #: Each worker's statistics for that job.
    workers: list[worker_statistics.Worker]
    #: The status of each replica, by host.
    replicas: dict[str, ReplicaStatus]
    #: The Redis servers of a cluster that uses Sentinel, as seen by the host that reaches the most
    #: Sentinels, and otherwise empty. Each has `host`, `role`, `lag` (in bytes, or None) and
    #: `sentinel` (whether its Sentinel responds). The role is `primary`, `replica` or `away`, or
    #: `unknown` if no primary responds.
    servers: list[dict[str, Any]]
    #: The totals of each host's background repair since it started: `rounds`, `bytes`, `seconds`,
    #: and the splits `compared`, `missing`, `copied` and `dropped` (postponed by the rate limit).
    #: They are only saved when a round finds something missing. `last` describes that round, and
    #: `at` is its Unix time.
    repair: dict[str, dict[str, Any]]
    #: Each host's recent checkpoints, oldest first. Each has `at` (its start as a Unix time),
    #: `seconds_ago`, `milliseconds` (its duration), `fork_milliseconds` (how long Redis was
    #: blocked), `bytes` and `error` (empty unless it failed).
    checkpoints: dict[str, list[dict[str, Any]]]
    #: True if the job is still counting, no replica is missing a split, and replicas with the same
    #: splits have the same counts.
    in_step: bool
    #: True if all replicas responded and have the same counts for the job.
    converged: bool
    #: The reason for each job whose definition could not be read.
    unreadable: dict[str, str]
    #: The number of files scanned so far for a job that is being planned, or None.
    planning: int | None
    #: The errors that the hosts got from each replica, as `{replica: {kind: details}}`. The kind is
    #: a Redis error code, `protocol` or `no answer`. The details are the `count`, and the `text`
    #: and `seconds_ago` of the latest error.
    errors: dict[str, Any]
    #: The active faults, one for each host that they are on. Each has `id`, `fault` (its type),
    #: `host`, `target`, `text`, `seconds_left` and `stale` (True if it is past its deadline or its
    #: timer has died).
    faults: list[dict[str, Any]]
    #: The faults that should be active but have disappeared. Each has `id`, `host`, `text` and
    #: `reason`.
    vanished: list[dict[str, str]]
    #: Whether each reachable host can connect to each host, as `{source: {destination: bool}}`. It
    #: is measured as the user that the workers run as.
    reachability: dict[str, dict[str, bool]]


def gather(cluster: JobHosts, job: str = "") -> Status:
    """Fetch the cluster's status, including the given job or the latest job."""
    inventory = cluster.inventory
    answers = cluster.on_all(lambda host: take_snapshot(cluster.connector(host), inventory, job))
    snapshots, _ = split_results(answers)
    _retry_silent_links(cluster, snapshots)
    status = compose(inventory, answers)
    if status["job"] and any(status["job"]["missing"].values()) and inventory.replicas:
        _reread_replicas(cluster, snapshots, status["replicas"])
        return compose(inventory, answers)
    return status


def _retry_silent_links(cluster: JobHosts, snapshots: Mapping[str, Snapshot]) -> None:
    """Update the snapshots with a patient probe of the links that may only be slow or lossy."""
    inventory = cluster.inventory
    faults = {name: _active_faults(snapshot) for name, snapshot in snapshots.items()}
    sources = []
    for name, snapshot in snapshots.items():
        host = inventory.host(name)
        if reachability.has_unexplained_silence(inventory, host, snapshot["reaches"], faults):
            sources.append(host)

    replies = cluster.on_all(lambda host: reachability.measure_row(cluster, host), sources)
    rows, _ = split_results(replies)
    for name, row in rows.items():
        snapshots[name]["reaches"] = row


def _reread_replicas(
    cluster: JobHosts, snapshots: Mapping[str, Snapshot], replicas: Container[str]
) -> None:
    """Update the snapshots with a second reading, in which commits in flight have arrived."""
    states = {name: snapshot["state"] for name, snapshot in snapshots.items() if name in replicas}
    for name, state in recheck(cluster, states).items():
        snapshots[name]["state"] = state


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

    One process keeps running on the host, because starting one every second costs twenty times as
    much.

    Raises ConnectorError if the host is unreachable or the request fails.
    """
    host, request = connector.host, _request(inventory, connector.host, "", seconds)
    request.word = word
    for raw in agent.follow(connector, inventory.folder(host), request):
        yield _parse(inventory, host, raw)


def _request(inventory: Inventory, host: Host, job: str, every: float) -> TakeSnapshots:
    seconds = PROBE_SECONDS if every else QUICK_PROBE_SECONDS
    request = TakeSnapshots(
        counting=inventory.cluster.counting,
        format=FORMAT,
        job=job,
        probe=reachability.probe(inventory, host, seconds),
        # Checking readiness every second would flood the programs' logs.
        ready=AwaitReady(checks={} if every else readiness_checks(inventory, host)),
        every=every,
    )
    if host in inventory.solution_replicas:
        patience = SOLUTION_SECONDS if every else 3 * SOLUTION_SECONDS
        user = inventory.worker_user
        request.state = AskDriver(user=user, call="state", values={}, seconds=patience)
    return request


def _parse(inventory: Inventory, host: Host, raw: Snapshot) -> Snapshot:
    return {
        **raw,
        "processes": [
            asdict(process) for process in parse_processes(raw["processes"], raw["starts"])
        ],
        "faults": [fault | {"host": host.name} for fault in raw["faults"]],
        "reaches": reachability.of_probe(inventory, raw["reaches"], faults=_active_faults(raw)),
        "state": old_hosts.upgrade("state", dict(raw["state"])),
    }


def _active_faults(snapshot: Snapshot) -> list[ActiveFault]:
    """Return a snapshot's faults with their type, which wc/protocol/ cannot import."""
    return cast("list[ActiveFault]", snapshot["faults"])


def compose(
    inventory: Inventory,
    answers: Mapping[str, Snapshot | HostError],
    split_rows: SplitRows | None = None,
    late: Container[str] = (),
) -> Status:
    """Combine the hosts' snapshots into the cluster's status.

    Pass ``split_rows`` to lay out the replicas' rows for something other than a terminal. ``late``
    has the hosts whose snapshots may be out of date.
    """
    snapshots, _ = split_results(answers)
    states = {
        name: unanswered(answer) if isinstance(answer, HostError) else answer["state"]
        for name, answer in answers.items()
    }
    readers = _readers(inventory, states, late)
    with_redis = {replica: states[reader] for replica, reader in readers.items()}
    newest = latest((with_redis if inventory.has_shared_replica else states).values())
    reached = reachability.reached_by_host(
        {name: one["reaches"] for name, one in snapshots.items() if one["reaches"]}
    )
    cuts = [(source, to) for source, row in reached.items() for to in row if not row[to]]
    job = _job(newest, with_redis, split_rows, cuts)
    missing = job["missing"] if job else {}
    replicas = {n: _replica(state, newest, missing.get(n)) for n, state in with_redis.items()}
    for name, reader in readers.items():
        if reader != name:
            replicas[name]["read_by"] = reader
    has_ended = not job or job["ended"]
    digests = {replica["digest"] for replica in replicas.values()}
    return {
        "cluster": inventory.cluster.name,
        "solution": inventory.solution.lab,
        "unit": "file" if inventory.solution.lab else "split",
        "problems": problems(states.values()),
        "hosts": {
            host.name: _host(inventory, host, answers[host.name]) for host in inventory.hosts
        },
        "job": job,
        "workers": [
            worker
            for name, snapshot in snapshots.items()
            if inventory.replicas
            for worker in worker_statistics.of_snapshot(name, snapshot, newest, has_ended=has_ended)
        ],
        "replicas": replicas,
        "servers": _servers(states.values()),
        "repair": {
            h.name: dict(done) for h in inventory.repairing if (done := states[h.name]["repair"])
        },
        "checkpoints": {
            h.name: [dict(checkpoint) for checkpoint in kept]
            for h in inventory.redis_hosts
            if (kept := states[h.name]["checkpoints"])
        },
        # Digests cannot be compared while a job is counting, because commits arrive between reading
        # one host and the next.
        "in_step": bool(job and job["state"] in COUNTING_PHASES and not job["disputed"])
        and all(replica["missing"] == 0 for replica in replicas.values()),
        "converged": len(digests) <= 1
        and all(r["reachable"] and not (job and r["error"]) for r in replicas.values()),
        "unreadable": {j: w for s in states.values() for j, w in s["unreadable"].items()},
        "planning": max(state["planning"] or 0 for state in states.values()) or None,
        "errors": _errors(states.values()),
        "faults": [
            {key: fault[key] for key in FAULT_KEYS}
            for snapshot in snapshots.values()
            for fault in snapshot["faults"]
        ],
        "vanished": [
            {"id": one["id"], "host": name, "text": one["text"], "reason": gone["reason"]}
            for name, snapshot in snapshots.items()
            for one in snapshot["past_faults"]
            if (gone := one.get("vanished")) and gone["until"] > snapshot["at"]
        ],
        "reachability": reached,
    }


def _readers(
    inventory: Inventory, states: Mapping[str, HostState], late: Container[str]
) -> dict[str, str]:
    """Return the host whose state describes each replica."""
    if inventory.has_shared_replica:
        in_order = {host.name: states[host.name] for host in inventory.redis_hosts}
        return {inventory.replicas[0].name: best_reader(in_order, late)}
    return {host.name: host.name for host in inventory.replicas or inventory.solution_replicas}


def problems(states: Iterable[HostState]) -> list[str]:
    """List what has gone wrong in a solution, naming each problem once."""
    processes = defaultdict(list)
    for state in states:
        for process, text in state.get("problems", {}).items():
            processes[text].append(process)
    return [
        f"{first}{f' and {len(more)} more' if more else ''}: {text}"
        for text, (first, *more) in processes.items()
    ]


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


def _servers(states: Iterable[HostState]) -> list[dict[str, Any]]:
    """Describe the servers, according to the host that reached the most Sentinels."""
    servers = max((state["servers"] for state in states), key=_sentinels)
    return [dict(server) for server in servers]


def _sentinels(servers: list[ServerFacts]) -> int:
    return sum(server["sentinel"] for server in servers)


def _errors(states: Iterable[HostState]) -> dict[str, dict[str, dict[str, Any]]]:
    """Sum the hosts' error counts, keeping the details of the latest error (see `Status`)."""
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
        "redis": dict(state["redis"]) if state["redis"] else None,
        "error": state.get("error", ""),
        "refuses": state["refuses"],
        "short_digest": short_digest(digest),
        "missing": missing,
        "twice": replica_drift.counted_twice(of_job) if of_job and "dots" in of_job else None,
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
    dots: dict[str, replica_drift.Dots] = {
        host: {
            **by_host.get(host, {"dots": {}}),
            "cut_off_from": [source for source, to in cuts if to == host],
        }
        for host, state in states.items()
        if state["reachable"] and not state.get("error")
    }
    reported = {host: one for host, one in dots.items() if "dots" in one}
    facts = {host: job["solution"] for host, job in by_host.items() if "solution" in job}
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
        "lost": replica_drift.lost(by_host) if facts and len(reported) == len(states) else 0,
        "miscounted": [host for host, one in facts.items() if one["is_wrong"]],
        "repair": "manual" if job_status.manual_repair else "auto",
        "repairs": replica_drift.repairs(by_host),
        "rows": rows,
        "disputed": replica_drift.is_disputed(by_host),
        "restarted": [
            host
            for host, state in states.items()
            # Redis rounds its uptime down, and the hosts were read a moment ago.
            if state["redis"] and state["redis"]["uptime"] + 3 < time.time() - jobs[0]["created"]
        ],
        "copies": replica_drift.latest_copies(by_host),
    }
