"""The status of the cluster's processes, replicas, job, faults and network links.

`compose` combines the hosts' snapshots. `fab status`, the dashboard and the metrics all use the
result, so they always agree. It is made of TypedDicts, because it is also the JSON output.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from typing import NotRequired, TypedDict

from faultline.cluster.faults.network import reachability
from faultline.cluster.jobs.progress import worker_statistics
from faultline.cluster.jobs.progress.explanations import explain, other_differing_jobs
from faultline.cluster.jobs.progress.job_queries import job_state, latest, unanswered
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.observe.job_details import JobDetails, job_details
from faultline.cluster.observe.snapshots import (
    BETWEEN_SECONDS,
    Snapshot,
    measure_cpu_usage,
    reread_replicas,
    take_snapshots,
)
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.cluster.wc_client.repair_records import latest_repair_text
from faultline.cluster.wc_client.replica_reader import best_reader
from faultline.cluster.wc_client.split_rows import SplitRows
from faultline_common.reporting.formats import format_list, short_digest
from provision.agent.faults.engine import ActiveFault
from provision.agent.snapshot import ProcessFacts
from provision.connect.hosts import split_results
from provision.host.layout import program_names
from provision.inventory.schema import Host, Inventory
from wc.protocol.host_state import (
    CheckpointFacts,
    DamageFacts,
    ErrorFacts,
    HostState,
    RedisFacts,
    RepairStats,
    ServerFacts,
)
from wc.protocol.job_progress import COUNTING_PHASES


class HostStatus(TypedDict):
    """The status of one host."""

    #: The address of the host.
    address: str
    #: The host's processes.
    processes: list[ProcessFacts]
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


class ReplicaStatus(TypedDict):
    """The status of one replica, and of the job on that replica."""

    #: True if the replica's Redis responded.
    reachable: bool
    #: With Raft or Sentinel, the host that read the replica. Only present if the first host, after
    #: which the replica is named, is down or cannot reach the majority.
    read_by: NotRequired[str]
    #: The number of the job's splits that this replica has, including retracted ones.
    applied: int
    #: The number of splits that the replica's counts include, or None if that is unknown.
    splits: int | None
    #: A checksum of the job's counts on this replica, or an empty string if it lacks the job.
    digest: str
    #: True if the replica has published its current counts in the sorted set.
    published: bool
    #: The size of the sorted set: it has `words` of the job's `distinct` words, and at most `limit`
    #: (0 means no limit). None until the results are published.
    extent: dict[str, int] | None
    #: The Redis server, or None if it is unreachable.
    redis: RedisFacts | None
    #: Why the replica could not be read, or an empty string.
    error: str
    #: Why the replica rejects writes, or an empty string if it accepts them.
    refuses: str
    #: The abbreviated digest that `fab status` prints, or `-` if there is none.
    short_digest: str
    #: How many splits and retractions only other replicas have, or None if that is unknown.
    missing: int | None
    #: The number of files that a solution has counted more than once, or None if that is unknown.
    twice: int | None


class FaultFacts(TypedDict):
    """A fault that is active on a host."""

    #: The ID of the fault. A partition has the same ID on all of its hosts.
    id: str
    #: The type of fault, such as `partition`.
    fault: str
    #: The process that the fault is aimed at, such as `worker-0`, or else the fault's ID.
    target: str
    #: A description of the fault.
    text: str
    #: The time until it heals automatically.
    seconds_left: float
    #: What the fault does, such as `cuts-off` or `keeps-down`.
    traits: Sequence[str]
    #: Why the last attempt to heal it failed. Only present if one has.
    heal_error: NotRequired[str]
    #: True if its timer has died, or a built-in fault is past its deadline.
    stale: bool
    #: True if it was armed to fire once, like a crash point, and has done so.
    has_fired: bool
    #: The host that it is on.
    host: str


class VanishedFault(TypedDict):
    """A fault that should still be active on a host, but has disappeared."""

    #: The ID of the fault.
    id: str
    #: The host that it was on.
    host: str
    #: A description of the fault.
    text: str
    #: Why it disappeared.
    reason: str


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
    job: JobDetails | None
    #: Each worker's statistics for that job.
    workers: list[worker_statistics.Worker]
    #: A sentence about each worker that a fault has made slower than the others, and about any
    #: worker that is slower still. The slowest comes first.
    stragglers: list[str]
    #: The status of each replica, by host.
    replicas: dict[str, ReplicaStatus]
    #: The Redis servers of a cluster that uses Sentinel, as seen by the host that reaches the most
    #: Sentinels, and otherwise empty.
    servers: list[ServerFacts]
    #: The totals of each host's background repair since it started. They are only saved when a
    #: round finds something missing.
    repair: dict[str, RepairStats]
    #: Each host's recent checkpoints, oldest first.
    checkpoints: dict[str, list[CheckpointFacts]]
    #: True if the job is still counting, no replica is missing a split, and replicas with the same
    #: splits have the same counts.
    in_step: bool
    #: True if all replicas responded and have the same counts for the job.
    converged: bool
    #: The other jobs whose replicas are not identical.
    other_differing_jobs: list[str]
    #: How the replicas compare and why, in a few sentences.
    explanation: str
    #: A sentence about what the job's latest repair copied, or an empty string.
    latest_repair: str
    #: The reason for each job whose definition could not be read.
    unreadable: dict[str, str]
    #: The damaged files that need a command, and those that were set aside in the last hour.
    damage: list[DamageFacts]
    #: The number of files scanned so far for a job that is being planned, or None.
    planning: int | None
    #: The errors that the hosts got from each replica, as `{replica: {kind: details}}`. The kind is
    #: a Redis error code, `protocol` or `no answer`.
    errors: dict[str, dict[str, ErrorFacts]]
    #: The active faults, one for each host that they are on.
    faults: list[FaultFacts]
    #: The faults that should be active but have disappeared.
    vanished: list[VanishedFault]
    #: Whether each reachable host can connect to each host, as `{source: {destination: bool}}`. It
    #: is measured as the user that the workers run as. A link works even if Redis is not running.
    reachability: dict[str, dict[str, bool]]


def gather(cluster: JobHosts, job: str = "", *, with_cpu_usage: bool = False) -> Status:
    """Fetch the cluster's status, including the given job or the latest job.

    ``with_cpu_usage`` also measures the CPU usage of the processes while a job is running.
    """
    answers = take_snapshots(cluster, job)
    snapshots, _ = split_results(answers)  # the same objects, so `compose` sees every update
    status = compose(cluster.inventory, answers)
    if not status["job"] or not cluster.inventory.replicas:
        return status

    # A replica may only seem to be missing splits because it was read before the others. Give the
    # commits in flight time to arrive, unless a partition makes the replicas differ anyway.
    seems_behind = any(status["job"]["missing"].values())
    is_connected = all(all(row.values()) for row in status["reachability"].values())
    if not status["job"]["ended"] and (with_cpu_usage or (seems_behind and is_connected)):
        time.sleep(BETWEEN_SECONDS)
        if with_cpu_usage:
            measure_cpu_usage(cluster, snapshots)
    if seems_behind:
        reread_replicas(cluster, snapshots)
    return compose(cluster.inventory, answers)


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
    host_states = {
        name: unanswered(answer) if isinstance(answer, HostError) else answer.state
        for name, answer in answers.items()
    }
    probes = {name: snapshot.reaches for name, snapshot in snapshots.items() if snapshot.reaches}
    links = reachability.reached_by_host(probes)

    readers = _replica_readers(inventory, host_states, late)
    replica_states = {replica: host_states[reader] for replica, reader in readers.items()}

    # Only the host that reads a shared replica is sure to know which job is the latest.
    trusted_states = replica_states if inventory.has_shared_replica else host_states
    job_name = latest(trusted_states.values())

    job = job_state(job_name, replica_states, links)
    details = job_details(job, split_rows or SplitRows()) if job else None
    replicas = {name: replica_status(name, replica_states[name], job) for name in readers}
    for name, reader in readers.items():
        if reader != name:
            replicas[name]["read_by"] = reader

    workers = _workers(snapshots, job) if inventory.replicas else []
    states = host_states.values()
    repairs = {host.name: host_states[host.name].repair for host in inventory.repairing}
    checkpoints = {host.name: host_states[host.name].checkpoints for host in inventory.redis_hosts}
    return {
        "cluster": inventory.cluster.name,
        "solution": inventory.solution.lab,
        "unit": "file" if inventory.solution.lab else "split",
        "problems": problems(states),
        "hosts": {
            host.name: _host_status(inventory, host, answers[host.name]) for host in inventory.hosts
        },
        "job": details,
        "workers": workers,
        "stragglers": worker_statistics.stragglers(workers),
        "replicas": replicas,
        "servers": max(states, key=_sentinels_reached).servers,
        "repair": {name: totals for name, totals in repairs.items() if totals},
        "checkpoints": {name: history for name, history in checkpoints.items() if history},
        "in_step": _are_in_step(replicas.values(), details),
        "converged": _have_converged(replicas.values(), details),
        "other_differing_jobs": other_differing_jobs(job) if job else [],
        "explanation": explain(job) if job else _why_no_job(replicas),
        "latest_repair": (
            latest_repair_text(job.reports, has_retractions=job.has_retractions) if job else ""
        ),
        "unreadable": {name: why for state in states for name, why in state.unreadable.items()},
        "damage": [
            damage
            for snapshot in snapshots.values()
            for damage in (*snapshot.damage, *snapshot.state.damage)
        ],
        "planning": max((state.planning for state in states if state.planning), default=None),
        "errors": _total_errors(states),
        "faults": [
            _fault_facts(name, fault)
            for name, snapshot in snapshots.items()
            for fault in snapshot.faults
        ],
        "vanished": _vanished_faults(snapshots),
        "reachability": links,
    }


def _replica_readers(
    inventory: Inventory, states: Mapping[str, HostState], late: Container[str]
) -> dict[str, str]:
    """Return the host whose state describes each replica."""
    if inventory.has_shared_replica:
        candidates = {host.name: states[host.name] for host in inventory.redis_hosts}
        return {inventory.replicas[0].name: best_reader(candidates, late)}

    replica_hosts = inventory.replicas or inventory.solution_replicas
    return {host.name: host.name for host in replica_hosts}


def _workers(
    snapshots: Mapping[str, Snapshot], job: JobState | None
) -> list[worker_statistics.Worker]:
    job_name = job.name if job else ""
    has_ended = not job or job.ended
    workers = []
    for host, snapshot in snapshots.items():
        workers += worker_statistics.of_snapshot(
            host, snapshot, snapshot.state.work, job_name, has_ended=has_ended
        )
    return workers


def reader_of(status: Status, replica: str) -> str:
    """Return the host whose snapshot describes a replica."""
    return status["replicas"][replica].get("read_by", replica)


def replica_status(name: str, state: HostState, job: JobState | None) -> ReplicaStatus:
    """Return the status of a replica, and of the job on that replica."""
    status: ReplicaStatus = {
        "reachable": state.reachable,
        "applied": 0,
        "splits": None,
        "digest": "",
        "published": False,
        "extent": None,
        "redis": state.redis or None,
        "error": state.error,
        "refuses": state.refuses,
        "short_digest": short_digest(""),
        "missing": None,
        "twice": None,
    }
    if job and (report := job.reports.get(name)):
        status["applied"] = sum(origin.applied for origin in report.origins.values())
        status["digest"] = report.digest
        status["short_digest"] = short_digest(report.digest)
        status["published"] = bool(report.published)
        status["extent"] = report.extent

    if job and (reading := job.comparison.readings.get(name)):
        status["splits"] = len(reading.holding.live)
        status["missing"] = len(job.comparison.missing[name])
        status["twice"] = len(reading.twice)
    return status


def _why_no_job(replicas: Mapping[str, ReplicaStatus]) -> str:
    unreachable = format_list(name for name in replicas if not replicas[name]["reachable"])
    if unreachable:
        return f"{unreachable} could not be read, so it is not known whether there is a job."
    return ""


def _are_in_step(replicas: Iterable[ReplicaStatus], job: JobDetails | None) -> bool:
    """Return True if a job is still counting, and every replica is keeping up with it.

    Digests cannot be compared at this stage, because commits arrive between reading one host and
    the next.
    """
    if not job or job["state"] not in COUNTING_PHASES or job["disputed"]:
        return False
    return all(replica["missing"] == 0 for replica in replicas)


def _have_converged(replicas: Collection[ReplicaStatus], job: JobDetails | None) -> bool:
    """Return True if every replica could be read, and all of them have the same counts."""
    if not all(replica["reachable"] for replica in replicas):
        return False
    if job and any(replica["error"] for replica in replicas):
        return False

    digests = {replica["digest"] for replica in replicas}
    return len(digests) <= 1


def problems(states: Iterable[HostState]) -> list[str]:
    """List what has gone wrong in a solution, naming each problem once."""
    processes_by_problem = defaultdict(list)
    for state in states:
        for process, problem in state.problems.items():
            processes_by_problem[problem].append(process)

    lines = []
    for problem, (first_process, *others) in processes_by_problem.items():
        affected = f"{first_process} and {len(others)} more" if others else first_process
        lines.append(f"{affected}: {problem}")
    return lines


def _host_status(inventory: Inventory, host: Host, answer: Snapshot | HostError) -> HostStatus:
    is_idle = not program_names(inventory, host)
    status = HostStatus(address=host.address, processes=[], not_ready={}, idle=is_idle, error="")
    if isinstance(answer, HostError):
        status["error"] = answer.reason
    else:
        status["processes"] = answer.processes
        status["not_ready"] = answer.not_ready
        status["kernel"] = answer.state.kernel
    return status


def _sentinels_reached(state: HostState) -> int:
    return sum(server["sentinel"] for server in state.servers)


def _total_errors(states: Iterable[HostState]) -> dict[str, dict[str, ErrorFacts]]:
    """Add up the errors that the hosts got, by replica and by kind of error."""
    totals: dict[str, dict[str, ErrorFacts]] = {}
    for state in states:
        for replica, errors_by_kind in state.errors.items():
            for kind, errors in errors_by_kind.items():
                total = totals.setdefault(replica, {}).get(kind, errors | {"count": 0})
                newest = total if total["seconds_ago"] < errors["seconds_ago"] else errors
                totals[replica][kind] = newest | {"count": total["count"] + errors["count"]}
    return totals


def _fault_facts(host: str, fault: ActiveFault) -> FaultFacts:
    """Describe an active fault, without the details that only the agent needs."""
    facts = FaultFacts(
        id=fault.id,
        fault=fault.fault,
        traits=fault.traits,
        target=fault.target,
        text=fault.text,
        seconds_left=fault.seconds_left,
        stale=fault.stale,
        has_fired=fault.has_fired,
        host=host,
    )
    if fault.heal_error:
        facts["heal_error"] = fault.heal_error
    return facts


def _vanished_faults(snapshots: Mapping[str, Snapshot]) -> list[VanishedFault]:
    """List the faults that have disappeared, for as long as they were meant to be active."""
    faults: list[VanishedFault] = []
    for host, snapshot in snapshots.items():
        for fault in snapshot.past_faults:
            vanished = fault.get("vanished")
            if vanished and vanished["until"] > snapshot.at:
                reason = vanished["reason"]
                faults.append(
                    VanishedFault(id=fault["id"], host=host, text=fault["text"], reason=reason)
                )
    return faults
