"""Gather the status of the cluster's processes, replicas, job, faults and network links.

Each host's agent sends a snapshot (see provision/agent/snapshot.py), and `compose` combines them.
`fab status`, the dashboard and the metrics all use the result, so they always agree.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Container, Generator, Iterable, Mapping
from typing import NotRequired, TypedDict, cast

import msgspec

from faultline.cluster.faults.network import reachability
from faultline.cluster.jobs.progress import worker_statistics
from faultline.cluster.jobs.progress.explanations import explain, other_differing_jobs
from faultline.cluster.jobs.progress.job_queries import job_state, latest, recheck, unanswered
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.observe.job_details import JobDetails, job_details
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.cluster.wc_client.repair_records import latest_repair_text
from faultline.cluster.wc_client.replica_reader import best_reader
from faultline.cluster.wc_client.split_rows import SplitRows
from faultline_common.reporting.formats import format_list, short_digest
from provision.agent.faults.engine import ActiveFault
from provision.agent.programs.ready import AwaitReady
from provision.agent.snapshot import RawSnapshot, Snapshot, TakeSnapshots
from provision.agent.solution import AskDriver
from provision.connect import agent
from provision.connect.contract import Connector
from provision.connect.hosts import split_results
from provision.host.layout import program_names, readiness_checks
from provision.host.supervisord.supervised_processes import parse_processes
from provision.inventory.schema import Host, Inventory
from wc.protocol.host_state import (
    CheckpointFacts,
    DamageFacts,
    ErrorFacts,
    FaultFacts,
    HostState,
    ProcessFacts,
    RedisFacts,
    RepairStats,
    ServerFacts,
)
from wc.protocol.job_progress import COUNTING_PHASES

#: The connection timeout when streaming snapshots. Slower links are reported as blocked.
PROBE_SECONDS = 0.4
#: The connection timeout in a single snapshot. A silent link gets a second, longer try unless a
#: partition blocks it.
QUICK_PROBE_SECONDS = 0.25
#: How long a solution may take to read its counts for the dashboard, which reads them every second.
SOLUTION_SECONDS = 3.0
#: How long a solution may take to read its counts for a single snapshot.
PATIENT_SOLUTION_SECONDS = 3 * SOLUTION_SECONDS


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


def is_down(host: HostStatus) -> bool:
    """Return True if a host is unreachable, or if it should run processes but has none."""
    if host["error"]:
        return True
    return not host["processes"] and not host["idle"]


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
    #: A sentence about each worker that a fault has made slower than the others.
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


def unreachable_replicas(status: Status) -> list[str]:
    """Return the replicas whose Redis did not respond."""
    return [name for name, replica in status["replicas"].items() if not replica["reachable"]]


def format_damage(damage: DamageFacts) -> str:
    """Describe damage to a host's files, and name the command that repairs it if one is needed."""
    text = f"{damage['host']}: {damage['text']}"
    return f"{text} Run `{damage['command']}`." if damage["command"] else text


# Fetching the hosts' snapshots.


def gather(cluster: JobHosts, job: str = "") -> Status:
    """Fetch the cluster's status, including the given job or the latest job."""
    inventory = cluster.inventory
    answers = cluster.on_all(lambda host: take_snapshot(cluster.connector(host), inventory, job))

    # These are the same objects as in `answers`, so `compose` sees every update to them.
    snapshots, _ = split_results(answers)
    _retry_silent_links(cluster, snapshots)
    status = compose(inventory, answers)

    # A replica may only seem to be missing splits because it was read before the others.
    seems_behind = status["job"] and any(status["job"]["missing"].values())
    if seems_behind and inventory.replicas:
        _reread_replicas(cluster, snapshots, status["replicas"])
        status = compose(inventory, answers)
    return status


def _retry_silent_links(cluster: JobHosts, snapshots: Mapping[str, Snapshot]) -> None:
    """Probe again, with a longer timeout, from each host that got no answer for no known reason.

    Such a link may only be slow or lossy. The new results are stored in the ``snapshots``.
    """
    inventory = cluster.inventory
    faults = {name: _active_faults(snapshot) for name, snapshot in snapshots.items()}
    hosts_to_retry = []
    for name, snapshot in snapshots.items():
        host = inventory.host(name)
        if reachability.has_unexplained_silence(inventory, host, snapshot["reaches"], faults):
            hosts_to_retry.append(host)

    results = cluster.on_all(lambda host: reachability.measure_row(cluster, host), hosts_to_retry)
    reaches_by_host, _ = split_results(results)
    for name, reaches in reaches_by_host.items():
        snapshots[name]["reaches"] = reaches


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
        request = _snapshot_request(inventory, host, job=job, every=0)
        (raw,) = agent.follow(connector, inventory.folder(host), request)
        return _decode_snapshot(inventory, host, raw)

    # The block above only ends without a result if the host is not provisioned.
    return _unprovisioned_snapshot(host)


def _unprovisioned_snapshot(host: Host) -> Snapshot:
    """Return the snapshot of a host that has no agent to ask, and so runs nothing."""
    return Snapshot(
        at=0.0,
        processes=[],
        starts=[],
        not_ready={},
        damage=[],
        faults=[],
        past_faults=[],
        reaches={},
        state=unanswered(HostError(host.name, agent.NOT_PROVISIONED)),
        work={},
        row={},
        log=[],
    )


def follow_snapshots(
    connector: Connector, inventory: Inventory, seconds: float, word: str | None = None
) -> Generator[Snapshot]:
    """Yield a host's snapshots at the given interval, with its replica's count of ``word``.

    One process keeps running on the host, because starting one every second costs twenty times as
    much.

    Raises ConnectorError if the host is unreachable or the request fails.
    """
    host = connector.host
    request = _snapshot_request(inventory, host, job="", every=seconds)
    request.word = word
    for raw in agent.follow(connector, inventory.folder(host), request):
        yield _decode_snapshot(inventory, host, raw)


def _snapshot_request(inventory: Inventory, host: Host, *, job: str, every: float) -> TakeSnapshots:
    """Build the request for a snapshot every ``every`` seconds, or for just one if that is 0."""
    if every:
        probe_seconds = PROBE_SECONDS
        solution_seconds = SOLUTION_SECONDS
        checks = {}  # checking readiness every second would flood the programs' logs
    else:
        probe_seconds = QUICK_PROBE_SECONDS
        solution_seconds = PATIENT_SOLUTION_SECONDS
        checks = readiness_checks(inventory, host)

    request = TakeSnapshots(
        counting=inventory.cluster.counting,
        job=job,
        probe=reachability.probe(inventory, host, probe_seconds),
        ready=AwaitReady(checks=checks),
        every=every,
    )
    if host in inventory.solution_replicas:
        user = inventory.worker_user
        request.state = AskDriver(user=user, call="state", values={}, seconds=solution_seconds)
    return request


def _decode_snapshot(inventory: Inventory, host: Host, raw: RawSnapshot) -> Snapshot:
    """Convert what a host's agent has sent to the form that the controller works with."""
    return {
        **raw,
        "processes": parse_processes(raw["processes"], raw["starts"]),
        "faults": [
            cast(FaultFacts, {**msgspec.to_builtins(fault), "host": host.name})
            for fault in raw["faults"]
        ],
        "reaches": reachability.row_from_probe(inventory, raw["reaches"], faults=raw["faults"]),
        "state": msgspec.convert(raw["state"], HostState, strict=False),
    }


def _active_faults(snapshot: Snapshot) -> list[ActiveFault]:
    """Return a snapshot's faults with the agent's type, which wc/protocol/ cannot import."""
    return msgspec.convert(snapshot["faults"], list[ActiveFault])


# Combining the snapshots.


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
    host_states = {name: _host_state(answer) for name, answer in answers.items()}
    links = _probed_links(snapshots)

    readers = _replica_readers(inventory, host_states, late)
    replica_states = {replica: host_states[reader] for replica, reader in readers.items()}

    # Only the host that reads a shared replica is sure to know which job is the latest.
    trusted_states = replica_states if inventory.has_shared_replica else host_states
    job_name = latest(trusted_states.values())

    state = job_state(job_name, replica_states, links)
    job = job_details(state, split_rows or SplitRows()) if state else None
    replicas = {name: replica_status(name, replica_states[name], state) for name in readers}
    for name, reader in readers.items():
        if reader != name:
            replicas[name]["read_by"] = reader
    workers = _workers(snapshots, job_name, job) if inventory.replicas else []

    return {
        "cluster": inventory.cluster.name,
        "solution": inventory.solution.lab,
        "unit": "file" if inventory.solution.lab else "split",
        "problems": problems(host_states.values()),
        "hosts": _host_statuses(inventory, answers),
        "job": job,
        "workers": workers,
        "stragglers": worker_statistics.stragglers(workers),
        "replicas": replicas,
        "servers": _sentinel_servers(host_states.values()),
        "repair": _background_repairs(inventory, host_states),
        "checkpoints": _checkpoints(inventory, host_states),
        "in_step": _are_in_step(replicas.values(), job),
        "converged": _have_converged(replicas.values(), job),
        "other_differing_jobs": other_differing_jobs(state) if state else [],
        "explanation": explain(state) if state else _why_no_job(replicas),
        "latest_repair": (
            latest_repair_text(state.reports, has_retractions=state.has_retractions)
            if state
            else ""
        ),
        "unreadable": _unreadable_jobs(host_states.values()),
        "damage": _damage(snapshots.values()),
        "planning": _planning_progress(host_states.values()),
        "errors": _total_errors(host_states.values()),
        "faults": _current_faults(snapshots.values()),
        "vanished": _vanished_faults(snapshots),
        "reachability": links,
    }


def _host_state(answer: Snapshot | HostError) -> HostState:
    return unanswered(answer) if isinstance(answer, HostError) else answer["state"]


def _probed_links(snapshots: Mapping[str, Snapshot]) -> dict[str, dict[str, bool]]:
    """Return which hosts each host can connect to, for the hosts that have probed their links."""
    rows = {
        name: snapshot["reaches"] for name, snapshot in snapshots.items() if snapshot["reaches"]
    }
    return reachability.reached_by_host(rows)


def _replica_readers(
    inventory: Inventory, states: Mapping[str, HostState], late: Container[str]
) -> dict[str, str]:
    """Return the host whose state describes each replica."""
    if inventory.has_shared_replica:
        candidates = {host.name: states[host.name] for host in inventory.redis_hosts}
        return {inventory.replicas[0].name: best_reader(candidates, late)}

    replica_hosts = inventory.replicas or inventory.solution_replicas
    return {host.name: host.name for host in replica_hosts}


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


def _host_statuses(
    inventory: Inventory, answers: Mapping[str, Snapshot | HostError]
) -> dict[str, HostStatus]:
    """Return the status of every host in the inventory, whether or not it has answered."""
    statuses = {}
    for host in inventory.hosts:
        is_idle = not program_names(inventory, host)
        status = HostStatus(
            address=host.address, processes=[], not_ready={}, idle=is_idle, error=""
        )

        answer = answers[host.name]
        if isinstance(answer, HostError):
            status["error"] = answer.reason
        else:
            status["processes"] = answer["processes"]
            status["not_ready"] = answer["not_ready"]
            status["kernel"] = answer["state"].kernel
        statuses[host.name] = status
    return statuses


def _workers(
    snapshots: Mapping[str, Snapshot], job_name: str, job: JobDetails | None
) -> list[worker_statistics.Worker]:
    has_ended = not job or job["ended"]
    workers = []
    for host, snapshot in snapshots.items():
        workers += worker_statistics.of_snapshot(host, snapshot, job_name, has_ended=has_ended)
    return workers


def _sentinel_servers(states: Iterable[HostState]) -> list[ServerFacts]:
    """Describe the servers, according to the host that reached the most Sentinels."""

    def sentinels_reached(state: HostState) -> int:
        return sum(server["sentinel"] for server in state.servers)

    return max(states, key=sentinels_reached).servers


def _background_repairs(
    inventory: Inventory, states: Mapping[str, HostState]
) -> dict[str, RepairStats]:
    totals_by_host = {host.name: states[host.name].repair for host in inventory.repairing}
    return {name: totals for name, totals in totals_by_host.items() if totals}


def _checkpoints(
    inventory: Inventory, states: Mapping[str, HostState]
) -> dict[str, list[CheckpointFacts]]:
    histories = {host.name: states[host.name].checkpoints for host in inventory.redis_hosts}
    return {name: history for name, history in histories.items() if history}


def _unreadable_jobs(states: Iterable[HostState]) -> dict[str, str]:
    return {job: reason for state in states for job, reason in state.unreadable.items()}


def _damage(snapshots: Iterable[Snapshot]) -> list[DamageFacts]:
    """List the damage that each host's agent and word count have found."""
    damage = []
    for snapshot in snapshots:
        damage += snapshot["damage"]
        damage += snapshot["state"].damage
    return damage


def _planning_progress(states: Iterable[HostState]) -> int | None:
    """Return the most files that any host has scanned, or None if no job is being planned."""
    return max((state.planning for state in states if state.planning), default=None)


def _total_errors(states: Iterable[HostState]) -> dict[str, dict[str, ErrorFacts]]:
    """Add up the errors that the hosts got, by replica and by kind of error."""
    totals: dict[str, dict[str, ErrorFacts]] = {}
    for state in states:
        for replica, errors_by_kind in state.errors.items():
            for kind, errors in errors_by_kind.items():
                replica_totals = totals.setdefault(replica, {})
                replica_totals[kind] = _add_errors(replica_totals.get(kind), errors)
    return totals


def _add_errors(total: ErrorFacts | None, errors: ErrorFacts) -> ErrorFacts:
    """Add two counts of the same kind of error, keeping the details of the more recent one."""
    if total is None:
        return errors

    most_recent = total if total["seconds_ago"] < errors["seconds_ago"] else errors
    return {**most_recent, "count": total["count"] + errors["count"]}


def _current_faults(snapshots: Iterable[Snapshot]) -> list[FaultFacts]:
    """List the hosts' active faults, without the details that only the agent needs."""
    return [_public_facts(fault) for snapshot in snapshots for fault in snapshot["faults"]]


def _public_facts(fault: FaultFacts) -> FaultFacts:
    facts = FaultFacts(
        id=fault["id"],
        fault=fault["fault"],
        traits=fault["traits"],
        target=fault["target"],
        text=fault["text"],
        seconds_left=fault["seconds_left"],
        stale=fault["stale"],
        host=fault["host"],
    )
    if fault.get("heal_error"):
        facts["heal_error"] = fault["heal_error"]
    return facts


def _vanished_faults(snapshots: Mapping[str, Snapshot]) -> list[VanishedFault]:
    """List the faults that have disappeared, for as long as they were meant to be active."""
    faults: list[VanishedFault] = []
    for host, snapshot in snapshots.items():
        for fault in snapshot["past_faults"]:
            vanished = fault.get("vanished")
            if vanished and vanished["until"] > snapshot["at"]:
                reason = vanished["reason"]
                faults.append(
                    VanishedFault(id=fault["id"], host=host, text=fault["text"], reason=reason)
                )
    return faults
