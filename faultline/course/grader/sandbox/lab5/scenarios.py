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
from signal import SIGKILL
from statistics import median

from redis.exceptions import RedisError

from faultline.cluster.faults.network.topology import Cuts, at_random, isolate
from faultline.course.grader.sandbox.captured_output import Output, explain_missing, stacks
from faultline.course.grader.sandbox.lab5.cluster import (
    BATCH,
    HOSTS,
    Cluster,
    Failed,
    Replicas,
    Stuck,
    TimedOut,
    WrongCounts,
)
from faultline.course.grader.sandbox.lab5.network import ADDRESSES
from faultline.course.grader.sandbox.name_recorder import NameRecorder
from faultline.course.grader.sandbox.sandbox_messages import (
    NO_DIVERGENCE,
    Outcome,
    Task,
)
from faultline.course.grader.sandbox.user_processes import kill_all, resume, suspend
from faultline.course.lab_contract import TOP_WORDS
from faultline_common.reporting.formats import format_list

#: After this long, the timed job is no longer repeated.
COMPARISON_SECONDS = 5.0


def healthy(cluster: Cluster, replicas: Replicas, hosts: Sequence[str]) -> None:
    seconds = _time_job(cluster, HOSTS)
    if not replicas.have_converged():
        raise WrongCounts("A worker must write its counts to every server that it can reach.")
    replicas.check_top(cluster.call(hosts[0], "get_top_words", TOP_WORDS, False).result)
    replicas.repair(hosts[0])
    _compare_with_one_server(cluster, hosts[0], seconds)


def _compare_with_one_server(cluster: Cluster, host: str, seconds: float) -> None:
    """Time the job with one and three servers in turn. ``seconds`` is the first time with three."""
    times: dict[str, list[float]] = {"three_servers_seconds": [seconds]}
    is_up = cluster.timer(COMPARISON_SECONDS)
    with suppress(Failed):  # only this comparison depends on working with a single server
        for servers in ([host], HOSTS, [host], HOSTS, [host]):
            if servers == HOSTS and is_up():
                break
            for one in cluster.hosts.values():
                one.kill_workers()
            for one in cluster.hosts.values():
                one.redis.client.flushall()
            cluster.connect(servers)
            cluster.added, cluster.unused = [], deque(cluster.task.markers)
            seconds = _time_job(cluster, servers)
            name = "three_servers_seconds" if servers == HOSTS else "one_server_seconds"
            times.setdefault(name, []).append(seconds)
    cluster.added, cluster.unused = [*cluster.task.markers], deque()
    cluster.measurements |= {name: median(values) for name, values in times.items()}


def _time_job(cluster: Cluster, servers: Sequence[str]) -> float:
    """Count all files on all hosts, and return how long the workers took."""
    cluster.add(each=len(cluster.unused))
    began = time.monotonic()
    cluster.start_workers()
    cluster.finish(servers)
    return time.monotonic() - began


def partition(cluster: Cluster, replicas: Replicas, hosts: Sequence[str]) -> None:
    cluster.start_workers()
    # Use few files, because the time to read them all would hide the time to repair a few.
    cluster.count(each=2 * BATCH)
    missing = _diverge(cluster, replicas, isolate(HOSTS, hosts[:1]))
    repair = replicas.repair(hosts[1])
    idle = replicas.repair(hosts[0], f"After a second read repair on {hosts[0]}")
    read = cluster.call(hosts[0], "get_top_words", TOP_WORDS, False)
    cluster.measurements |= {"files": len(cluster.added), "missing_copies": missing}
    # Older runs lack this key. Their bytes are only those on the driver's own sockets.
    cluster.measurements["traffic_between_hosts"] = 1
    for name, reply in (("repair", repair), ("idle_repair", idle), ("read", read)):
        cluster.measurements |= {f"{name}_seconds": reply.seconds, f"{name}_bytes": reply.traffic}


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
    name, victim = hosts[0], cluster.hosts[hosts[0]]
    cluster.start_workers()
    cluster.count()
    # Save while the host has unacknowledged files, which it will deliver again after the restart.
    suspend(victim.workers())
    cluster.add([name])
    victim.redis.client.save()
    checkpoint = victim.redis.dump.read_bytes()
    cluster.note(f"checkpoint saved on {name}")
    resume(victim.workers())
    cluster.count()
    # A design that compacts its state during repair must also cope with the older state.
    _diverge(cluster, replicas, frozenset({(hosts[1], hosts[2])}))
    replicas.repair(hosts[2])

    suspend(victim.workers())
    victim.redis.stop(SIGKILL)
    victim.redis.dump.write_bytes(checkpoint)  # the submission may have saved a newer one
    cluster.network.cut(isolate(HOSTS, [name]))  # so that it cannot catch up unobserved
    with cluster.network.inside(name):
        victim.redis.start()
    cluster.note(f"server on {name} killed and restarted from that checkpoint")
    replicas.observe(stage := f"After the server on {name} restarted from an old checkpoint")
    cluster.heal()
    resume(victim.workers())
    cluster.count()
    replicas.repair(hosts[1], f"{stage} and read repair ran")


def _diverge(cluster: Cluster, replicas: Replicas, cuts: Cuts) -> int:
    """Count files on every host during a partition. Return how many copies of files are missing."""
    cluster.network.cut(cuts)
    cluster.note(_describe(cuts))
    cluster.count()
    missing = replicas.observe("During a partition")
    cluster.heal()
    return missing


def _describe(cuts: Cuts) -> str:
    if cuts == isolate(HOSTS, HOSTS):
        return "all three hosts cut off from each other"
    for host in HOSTS:
        if cuts == isolate(HOSTS, [host]):
            return f"{host} cut off"
    return "packets dropped " + format_list(f"from {a} to {b}" for a, b in sorted(cuts))


TESTS = {test.__name__: test for test in (healthy, partition, repeated, rollback)}


def run(task: Task, python: str, server: str) -> Outcome:
    """Run one of the tests, and return what was observed."""
    cluster = Cluster(task, python, server)
    replicas = Replicas(cluster)
    output = Output(cluster.collector)
    hosts = [HOSTS[(task.seed - 1 + place) % len(HOSTS)] for place in range(len(HOSTS))]
    recorder = NameRecorder()
    if task.records_names:
        for address in ADDRESSES.values():
            recorder.watch(address)
    failure = None
    try:
        cluster.connect()
        TESTS[task.fault](cluster, replicas, hosts)
        if cluster.unused:
            cluster.count(each=len(cluster.unused))
            replicas.repair(hosts[0], "After the last read repair")
    except Failed as error:
        failure = error
    except RedisError as error:  # for example, an endless Lua script is blocking it
        failure = Failed(f"A Redis server stopped responding to the grader: {error}")
    seconds = time.monotonic() - cluster.began
    where = stacks(task.user) if isinstance(failure, Stuck) else ""
    kill_all(task.user)
    output.wait()
    refused = set()
    for host in HOSTS:
        with cluster.network.inside(host):
            refused.update(cluster.limits.refused(output))
    missed = ""
    if task.test.injects_faults and not (failure or replicas.have_diverged):
        missed = NO_DIVERGENCE
        cluster.broken.append(missed)
    outcome = Outcome(
        "",
        round(seconds, 1),
        memory=cluster.limits.memory,
        broken=cluster.broken,
        refused=sorted(refused),
        output=output.text,
        top_error=replicas.top_error,
        stage=replicas.stage,
        added=cluster.added,
        stacks=where,
        missed=missed,
        names=recorder.finish(),
    )
    if not failure:
        return replace(
            outcome,
            counts=replicas.counts["h1"],
            complete=True,
            replicas=replicas.counts,
            measurements=cluster.measurements,
        )
    if isinstance(failure, WrongCounts):
        return replace(outcome, replicas=replicas.counts, unmet=[str(failure)])
    return replace(
        outcome,
        ended=explain_missing(output.traceback) or str(failure),
        at_work=isinstance(failure, TimedOut),
        traceback=output.traceback,
        library_error=cluster.library_error if "Function not found" in output.text else "",
    )
