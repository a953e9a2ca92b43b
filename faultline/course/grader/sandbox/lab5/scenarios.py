"""The tests of lab 5 that run on real hosts, and the code that runs one of them.

A test gets the hosts in a seeded order, and aims its fault at the first. Three consecutive seeds
target each host once.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from statistics import median

from redis.exceptions import RedisError

from faultline.cluster.faults.network.topology import Cuts, at_random, isolate
from faultline.course.grader.sandbox import load
from faultline.course.grader.sandbox.captured_output import explain_missing, stacks
from faultline.course.grader.sandbox.lab5.backlog import BacklogMiscounted, Unrecognizable, backlog
from faultline.course.grader.sandbox.lab5.cluster import (
    FILES_PER_ROUND,
    HOSTS,
    Cluster,
    Failed,
    Stuck,
    TimedOut,
)
from faultline.course.grader.sandbox.lab5.network import ADDRESSES
from faultline.course.grader.sandbox.lab5.replica_checks import Replicas, WrongCounts
from faultline.course.grader.sandbox.name_recorder import NameRecorder
from faultline.course.grader.sandbox.sandbox_messages import NO_DIVERGENCE, Outcome, Task
from faultline_common.reporting.formats import format_list

#: After this long, the timed job is no longer repeated.
COMPARISON_SECONDS = 5.0
#: The most times to time the job with each number of servers.
COMPARISON_ROUNDS = 3


def healthy(cluster: Cluster, replicas: Replicas, hosts: Sequence[str]) -> None:
    host = hosts[0]
    seconds = _time_job(cluster, HOSTS)
    if not replicas.have_converged():
        raise WrongCounts("A worker must write its counts to every server that it can reach.")

    replicas.check_top(cluster.top_words(host, repair=False).result)
    replicas.repair(host)
    _compare_with_one_server(cluster, host, seconds)


def _compare_with_one_server(cluster: Cluster, host: str, first_seconds: float) -> None:
    """Time the job with one and three servers in turn, given the first time with three."""
    with_three = [first_seconds]
    with_one = []
    stop_at = load.now() + COMPARISON_SECONDS
    with suppress(Failed):  # only this comparison depends on working with a single server
        with_one.append(_time_job_from_scratch(cluster, [host]))
        while len(with_one) < COMPARISON_ROUNDS and load.now() <= stop_at:
            with_three.append(_time_job_from_scratch(cluster, HOSTS))
            with_one.append(_time_job_from_scratch(cluster, [host]))

    # The counts that we report are those of the first job, which had every file.
    cluster.added = list(cluster.task.markers)
    cluster.unused.clear()

    cluster.measurements["three_servers_seconds"] = median(with_three)
    if with_one:
        cluster.measurements["one_server_seconds"] = median(with_one)


def _time_job_from_scratch(cluster: Cluster, servers: Sequence[str]) -> float:
    for host in cluster.hosts.values():
        host.kill_workers()
    for host in cluster.hosts.values():
        host.redis.client.flushall()

    cluster.connect(servers)
    cluster.added = []
    cluster.unused = deque(cluster.task.markers)
    return _time_job(cluster, servers)


def _time_job(cluster: Cluster, servers: Sequence[str]) -> float:
    """Count all files on all hosts, and return how long the workers took."""
    cluster.add(per_host=len(cluster.unused))
    began = time.monotonic()
    cluster.start_workers()
    cluster.finish(servers)
    return time.monotonic() - began


def partition(cluster: Cluster, replicas: Replicas, hosts: Sequence[str]) -> None:
    victim, peer, _ = hosts
    cluster.start_workers()
    # Use few files, because the time to read them all would hide the time to repair a few.
    cluster.count(per_host=2 * FILES_PER_ROUND)
    missing_copies = _diverge(cluster, replicas, isolate(HOSTS, [victim]))

    repair = replicas.repair(peer)
    idle_repair = replicas.repair(victim, f"After a second read repair on {victim}")
    read = cluster.top_words(victim, repair=False)

    cluster.measurements |= {
        "files": len(cluster.added),
        "missing_copies": missing_copies,
        # Tells the readers of --json that the traffic includes copies between servers.
        "traffic_between_hosts": 1,
        "repair_seconds": repair.seconds,
        "repair_bytes": repair.traffic,
        "idle_repair_seconds": idle_repair.seconds,
        "idle_repair_bytes": idle_repair.traffic,
        "read_seconds": read.seconds,
        "read_bytes": read.traffic,
    }


def repeated(cluster: Cluster, replicas: Replicas, hosts: Sequence[str]) -> None:
    first, second, third = hosts
    cluster.start_workers()
    cluster.count()

    _diverge(cluster, replicas, frozenset({(first, second)}))
    replicas.repair(second)

    _diverge(cluster, replicas, isolate(HOSTS, HOSTS))
    replicas.repair(first)

    _diverge(cluster, replicas, isolate(HOSTS, [first]))  # not repaired before the next partition
    _diverge(cluster, replicas, at_random(HOSTS, cluster.task.seed))
    replicas.repair(third)


def rollback(cluster: Cluster, replicas: Replicas, hosts: Sequence[str]) -> None:
    victim, second, third = hosts
    cluster.start_workers([second, third])

    # Save while the victim has unacknowledged files. It will deliver them again after the restart,
    # to workers that have nothing in common with the ones that count them first.
    with cluster.separately_started_workers(victim):
        cluster.count()
        with cluster.suspended_workers(victim):
            cluster.add([victim])
            checkpoint = cluster.save_checkpoint(victim)
            cluster.note(f"checkpoint saved on {victim}")
        cluster.count()

    # A design that compacts its state during repair must also cope with the older state.
    _diverge(cluster, replicas, frozenset({(second, third)}))
    replicas.repair(third)

    stage = f"After the server on {victim} restarted from an old checkpoint"
    with cluster.rolled_back(victim, checkpoint):
        replicas.observe(stage)
    cluster.count()
    replicas.repair(second, f"{stage} and read repair ran")


def _diverge(cluster: Cluster, replicas: Replicas, cuts: Cuts) -> int:
    """Count files on every host during a partition. Return how many copies of files are missing."""
    cluster.network.cut(cuts)
    cluster.note(_describe(cuts))
    cluster.count()

    missing_copies = replicas.observe("During a partition")
    cluster.heal()
    return missing_copies


def _describe(cuts: Cuts) -> str:
    if cuts == isolate(HOSTS, HOSTS):
        return "all three hosts cut off from each other"
    for host in HOSTS:
        if cuts == isolate(HOSTS, [host]):
            return f"{host} cut off"

    links = [f"from {sender} to {receiver}" for sender, receiver in sorted(cuts)]
    return f"packets dropped {format_list(links)}"


SCENARIOS = {
    scenario.__name__: scenario for scenario in (healthy, partition, repeated, rollback, backlog)
}


def run(task: Task, python: str, server: str) -> Outcome:
    """Run one of the tests, and return what was observed."""
    cluster = Cluster(task, python, server)
    replicas = Replicas(cluster)
    recorder = NameRecorder()
    if task.records_names:
        for address in ADDRESSES.values():
            recorder.watch(address)

    failure = _run_scenario(cluster, replicas)
    seconds = cluster.elapsed_seconds
    stack_dump = stacks(task.user, cluster.limits.processes()) if isinstance(failure, Stuck) else ""
    cluster.stop()

    observations = Outcome(
        ended="",
        seconds=round(seconds, 1),
        memory=cluster.limits.memory,
        broken=cluster.notes,
        refused=cluster.blocked_actions(),
        output=cluster.output.text,
        top_error=replicas.top_error,
        stage=replicas.stage,
        added=cluster.added,
        stacks=stack_dump,
        names=recorder.finish(),
    )
    if failure:
        return _with_failure(observations, failure, cluster, replicas)
    return _with_results(observations, cluster, replicas)


def _run_scenario(cluster: Cluster, replicas: Replicas) -> Failed | None:
    """Run the task's scenario, and return the failure that ended it early, if any."""
    scenario = SCENARIOS[cluster.task.fault]
    first = (cluster.task.seed - 1) % len(HOSTS)
    hosts = HOSTS[first:] + HOSTS[:first]
    try:
        cluster.connect()
        scenario(cluster, replicas, hosts)
        if cluster.unused:
            cluster.count(per_host=len(cluster.unused))
            replicas.repair(hosts[0], "After the last read repair")
    except Failed as failure:
        return failure
    except RedisError as error:  # for example, an endless Lua script is blocking it
        return Failed(f"A Redis server stopped responding to the grader: {error}")
    return None


def _with_results(outcome: Outcome, cluster: Cluster, replicas: Replicas) -> Outcome:
    if cluster.task.test.injects_faults and not replicas.have_diverged:
        outcome = replace(outcome, missed=NO_DIVERGENCE, broken=[*outcome.broken, NO_DIVERGENCE])

    return replace(
        outcome,
        counts=replicas.counts.get(HOSTS[0], {}),
        complete=True,
        replicas=replicas.counts,
        measurements=cluster.measurements,
    )


def _with_failure(
    outcome: Outcome, failure: Failed, cluster: Cluster, replicas: Replicas
) -> Outcome:
    if isinstance(failure, WrongCounts):
        return replace(outcome, replicas=replicas.counts, unmet=[str(failure)])
    if isinstance(failure, BacklogMiscounted):
        return replace(outcome, ended=str(failure))
    if isinstance(failure, Unrecognizable):
        return replace(outcome, ended=str(failure), grader_failed=True)

    traceback = cluster.output.traceback
    needs_library = "Function not found" in outcome.output
    return replace(
        outcome,
        ended=explain_missing(traceback) or str(failure),
        at_work=isinstance(failure, TimedOut),
        traceback=traceback,
        library_error=cluster.library_error if needs_library else "",
    )
