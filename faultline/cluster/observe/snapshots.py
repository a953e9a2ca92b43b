"""Fetch the hosts' snapshots, either once or as a series.

A snapshot has two sources. The agent describes the host (provision/agent/snapshot.py), and the word
count or the solution describes the replica, as its own user.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Mapping

import msgspec
from msgspec.structs import asdict, replace

from faultline.cluster.faults.network import reachability
from faultline.cluster.jobs.progress.job_queries import recheck, unanswered
from faultline.cluster.wc_client import solution_driver
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from provision.agent.programs.ready import AwaitReady
from provision.agent.snapshot import HostSnapshot, TakeSnapshot
from provision.connect import agent
from provision.connect.factory import capabilities
from provision.connect.hosts import split_results
from provision.host.layout import readiness_checks
from provision.inventory.schema import Host
from wc.protocol.host_state import HostState
from wc.protocol.solution_requests import ReadReplica
from wc.requests.job_requests import ObserveReplica

#: The connection timeout in a series of snapshots. Slower links are reported as blocked.
PROBE_SECONDS = 0.4
#: The connection timeout in a single snapshot, between remote hosts and between those on this
#: machine. A silent link gets a second, longer try unless a partition blocks it.
QUICK_PROBE_SECONDS = 0.25
LOCAL_PROBE_SECONDS = 0.02
#: How long a solution may take to read its counts for the dashboard, which reads them every second.
SOLUTION_SECONDS = 3.0
#: How long a solution may take to read its counts for a single snapshot.
PATIENT_SOLUTION_SECONDS = 3 * SOLUTION_SECONDS
#: The time between two readings of a running job, in which the commits in flight can arrive.
BETWEEN_SECONDS = 0.25


class Snapshot(HostSnapshot):
    """A host and its replica."""

    #: The host's row of the reachability matrix.
    reaches: reachability.Row = msgspec.field(default_factory=dict)
    state: HostState = msgspec.field(default_factory=HostState)


def take_snapshots(cluster: JobHosts, job: str) -> dict[str, Snapshot | HostError]:
    """Fetch every host's snapshot, which describes the given job or the latest job."""
    is_local = capabilities(cluster.inventory).is_local
    probe_seconds = LOCAL_PROBE_SECONDS if is_local else QUICK_PROBE_SECONDS

    def take(host: Host) -> Snapshot:
        with agent.ignore_unprovisioned():
            ready = AwaitReady(checks=readiness_checks(cluster.inventory, host))
            snapshot = _ask_agent(cluster, host, probe_seconds, TakeSnapshot(ready=ready))
            snapshot.state = _read_replica(cluster, host, job=job)
            return snapshot
        return Snapshot(state=HostState(error=agent.NOT_PROVISIONED))

    answers = cluster.on_all(take)
    snapshots, _ = split_results(answers)
    _retry_silent_links(cluster, snapshots)
    return answers


def follow_snapshots(
    cluster: JobHosts, host: Host, seconds: float, word: Callable[[], str]
) -> Generator[Snapshot]:
    """Yield a host's snapshots at the given interval, with its replica's count of ``word()``.

    Readiness is not checked, because that would flood the programs' logs. Raises ConnectorError if
    the host is unreachable.
    """
    previous = Snapshot()
    while True:
        request = TakeSnapshot(log_sizes=previous.log_sizes)
        snapshot = _ask_agent(cluster, host, PROBE_SECONDS, request)
        _add_cpu_usage(snapshot, previous, snapshot)
        snapshot.state = _read_replica(cluster, host, word=word())

        # With Sentinel, there is only one replica, and it is slow to read.
        first = snapshot.state.job
        if first and not first.published and not snapshot.state.servers:
            time.sleep(BETWEEN_SECONDS)
            _sleep_until_multiple_of(BETWEEN_SECONDS)
            snapshot.state = _read_replica(cluster, host, word=word())
            if (second := snapshot.state.job) and second.name == first.name:
                second.earlier_dots = first.dots

        yield snapshot
        previous = snapshot
        _sleep_until_multiple_of(seconds)


def _sleep_until_multiple_of(seconds: float) -> None:
    """Wake at the same moment as the threads that follow the other hosts."""
    time.sleep(-time.time() % seconds)


def _ask_agent(
    cluster: JobHosts, host: Host, probe_seconds: float, request: TakeSnapshot
) -> Snapshot:
    inventory = cluster.inventory
    request.probe = reachability.probe(inventory, host, probe_seconds)
    request.has_redis = inventory.cluster.counting and host in inventory.redis_hosts
    reply = cluster.call(host, request)
    reaches = reachability.row_from_probe(inventory, reply.probed, faults=reply.faults)
    return Snapshot(**asdict(reply), reaches=reaches)


def _read_replica(
    cluster: JobHosts, host: Host, *, job: str = "", word: str | None = None
) -> HostState:
    """Return the state of a host's replica. If it cannot be read, the state says why."""
    if host in cluster.inventory.solution_replicas:
        return _read_solution(cluster, host, word)
    if not cluster.inventory.cluster.counting:
        return HostState()

    try:
        return cluster.call(host, ObserveReplica(job=job, word=word))
    except HostError as error:  # still report the processes, which may show what is wrong
        return unanswered(error)


def _read_solution(cluster: JobHosts, host: Host, word: str | None) -> HostState:
    seconds = PATIENT_SOLUTION_SECONDS if word is None else SOLUTION_SECONDS
    return solution_driver.ask(cluster, host, ReadReplica(word=word, patience=seconds))


def _retry_silent_links(cluster: JobHosts, snapshots: Mapping[str, Snapshot]) -> None:
    """Probe again, with a longer timeout, from each host that got no answer for no known reason.

    Such a link may only be slow or lossy.
    """
    inventory = cluster.inventory
    faults = {name: snapshot.faults for name, snapshot in snapshots.items()}
    hosts_to_retry = []
    for name, snapshot in snapshots.items():
        host = inventory.host(name)
        if reachability.has_unexplained_silence(inventory, host, snapshot.reaches, faults):
            hosts_to_retry.append(host)

    results = cluster.on_all(lambda host: reachability.measure_row(cluster, host), hosts_to_retry)
    reaches_by_host, _ = split_results(results)
    for name, reaches in reaches_by_host.items():
        snapshots[name].reaches = reaches


def reread_replicas(cluster: JobHosts, snapshots: Mapping[str, Snapshot]) -> None:
    """Update the replicas' snapshots with a second reading of the job."""
    replicas = [host.name for host in cluster.inventory.replicas if host.name in snapshots]
    states = {name: snapshots[name].state for name in replicas}
    for name, state in recheck(cluster, states).items():
        snapshots[name].state = replace(state, work=states[name].work)


def measure_cpu_usage(cluster: JobHosts, snapshots: Mapping[str, Snapshot]) -> None:
    """Add each process's CPU usage since the snapshots were taken."""
    hosts = [cluster.inventory.host(name) for name in snapshots]
    results = cluster.on_all(lambda host: cluster.call(host, TakeSnapshot()), hosts)
    later_snapshots, _ = split_results(results)
    for name, later in later_snapshots.items():
        _add_cpu_usage(snapshots[name], snapshots[name], later)


def _add_cpu_usage(snapshot: Snapshot, start: HostSnapshot, end: HostSnapshot) -> None:
    """Give the processes in ``snapshot`` their CPU usage between ``start`` and ``end``."""
    at_start = {process["pid"]: process["cpu_seconds"] for process in start.processes}
    at_end = {process["pid"]: process["cpu_seconds"] for process in end.processes}
    for process in snapshot.processes:
        before = at_start.get(process["pid"])
        after = at_end.get(process["pid"])
        if before is not None and after is not None and end.at > start.at:
            process["cpu"] = round(100 * (after - before) / (end.at - start.at), 1)
