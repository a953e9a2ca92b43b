"""The tests of lab 5, each as a function, and the code that runs one of them.

A test gets the hosts in a seeded order, and aims its fault at the first. Three consecutive seeds
target each host once.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from signal import SIGKILL
from statistics import median

import psutil

from faultline.faults.network.topology import Cuts, at_random, isolate
from faultline.grader.sandbox.activity import kill_all
from faultline.grader.sandbox.output import Output, explain_missing
from faultline.grader.sandbox.replicated.cluster import (
    BATCH,
    HOSTS,
    PATIENCE_SECONDS,
    POLL_SECONDS,
    Cluster,
    Failed,
    TimedOut,
)
from faultline.grader.sandbox.replicated.gate import Gate, Step
from faultline.grader.sandbox.replicated.replicas import TOP, Replicas, WrongCounts
from faultline.grader.sandbox.task import MISSED_REPAIR, NO_DIVERGENCE, NO_FAULTS, Outcome, Task
from faultline.grader.sandbox.writes import GET_ENTRY, SCRIPTS, resume, suspend
from provision.reporting.formats import format_list

#: How long to wait for something that a paused or interrupted repair may legitimately block.
BLOCKED_SECONDS = 3.0
#: After this long, the timed job is no longer repeated.
COMPARISON_SECONDS = 5.0
OUTPUT_SECONDS = 5.0
#: When to kill a worker, given the writes that it has sent for a file and its next command.
KILL_POINTS: tuple[Callable[[list[Step], Step], bool], ...] = (
    lambda writes, _: len(writes) == 1,
    lambda writes, _: len(writes) == 2,
    lambda writes, _: len(writes) == 3,
    lambda writes, step: len({one.server for one in (*writes, step)}) == 2,
    lambda writes, step: len({one.server for one in (*writes, step)}) == 3,
)


def healthy(cluster: Cluster, replicas: Replicas, hosts: Sequence[str]) -> None:
    seconds = _time_job(cluster, HOSTS)
    if not replicas.have_converged():
        raise WrongCounts("A worker must write its counts to every server that it can reach.")
    replicas.check_top(cluster.call(hosts[0], "get_top_words", TOP, False).result)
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
                _kill(one.workers())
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
    cluster.count(each=len(cluster.unused) // len(HOSTS) - BATCH)
    missing = _diverge(cluster, replicas, isolate(HOSTS, hosts[:1]))
    repair = replicas.repair(hosts[1])
    idle = replicas.repair(hosts[0], f"After a second read repair on {hosts[0]}")
    read = cluster.call(hosts[0], "get_top_words", TOP, False)
    cluster.measurements |= {"files": len(cluster.added), "missing_copies": missing}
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


def repairs(cluster: Cluster, replicas: Replicas, hosts: Sequence[str]) -> None:
    first, second, third = hosts
    # Some designs begin with a lock or a script that only reads, so vary the point of the pause.
    pause_at = 1 + (cluster.task.seed - 1) % 3
    cluster.start_workers()
    cluster.count()

    _diverge(cluster, replicas, isolate(HOSTS, HOSTS))
    with _paused_repair(cluster, first, pause_at):
        cluster.note(f"concurrent read repair on {second}")
        (other := cluster.hosts[second].driver).send("get_top_words", TOP, True)
        cluster.wait(lambda: not other.reply(), BLOCKED_SECONDS)
    cluster.reply(first, cluster.hosts[first].driver)
    cluster.reply(second, other)
    replicas.repair(third, f"After concurrent repairs on {first} and {second}")
    replicas.repair(third, f"After read repair ran twice in a row on {third}")

    _diverge(cluster, replicas, isolate(HOSTS, HOSTS))
    with _paused_repair(cluster, second, pause_at):
        cluster.note("more files counted during the repair")
        cluster.add([first, third])
        streams = [host.redis for host in cluster.hosts.values()]
        cluster.wait(lambda: sum(redis.entries().left for redis in streams), BLOCKED_SECONDS)
    cluster.reply(second, cluster.hosts[second].driver)
    cluster.finish()
    replicas.repair(first, f"After a repair on {second} overlapped with counting")

    _diverge(cluster, replicas, isolate(HOSTS, HOSTS))
    _interrupt(cluster, third, 2, isolate(HOSTS, [third]))
    # This time, the command arrives and only the reply is lost.
    _interrupt(cluster, third, 1, frozenset({(first, third), (second, third)}), is_required=False)
    replicas.repair(first, f"After an interrupted repair on {third} and a complete one on {first}")


@contextmanager
def _paused_repair(
    cluster: Cluster, host: str, number: int, *, interrupt: bool = False, is_required: bool = True
) -> Iterator[None]:
    """Start a repair, and pause it just before its ``number``th write until the block ends.

    If the caller is going to ``interrupt`` it, only writes to other hosts are counted.
    """
    driver = cluster.hosts[host].driver
    writes, is_up = _write_commands(cluster), cluster.timer(PATIENCE_SECONDS)
    with Gate() as gate:
        driver.send("get_top_words", TOP, True, stepped=True, quiet=interrupt)
        for step in gate.steps(lambda: is_up() or bool(driver.reply())):
            number -= step.command in writes and not (interrupt and step.server in ("", host))
            if not number:
                target = step.server or host
                cluster.note(f"read repair on {host} paused before {step.command} on {target}")
                break
        else:
            cluster.broken += [MISSED_REPAIR] if is_required else []
        yield


def _interrupt(
    cluster: Cluster, host: str, number: int, cuts: Cuts, *, is_required: bool = True
) -> None:
    """Partition the network just before a repair's ``number``th write to another host."""
    driver = cluster.hosts[host].driver
    with _paused_repair(cluster, host, number, interrupt=True, is_required=is_required):
        cluster.cut(cuts)
    cluster.wait(lambda: not driver.reply(), BLOCKED_SECONDS)
    cluster.heal()
    cluster.reply(host, driver, may_fail=True)


def killed(cluster: Cluster, replicas: Replicas, hosts: Sequence[str]) -> None:
    victim, *others = hosts
    cluster.start_workers(others)
    cluster.count(others)
    for is_due in KILL_POINTS:
        _kill_during_write(cluster, victim, is_due)
        replicas.observe(f"After a worker on {victim} was killed", is_counted=False)
    cluster.start_workers([victim])
    cluster.finish([victim])
    replicas.observe(f"After other workers took over from the killed workers on {victim}")
    replicas.repair(others[0], f"After workers on {victim} were killed and read repair ran")


def _kill_during_write(
    cluster: Cluster, name: str, is_due: Callable[[list[Step], Step], bool]
) -> None:
    """Give a new file to a host's only worker, and kill that worker when the kill is due."""
    host, commands = cluster.hosts[name], _write_commands(cluster)
    cluster.add([name], 1)
    writes: list[Step] = []
    is_up = cluster.timer(PATIENCE_SECONDS)
    with Gate() as gate:
        host.driver.send("create_and_run", 1, stepped=True)
        for step in gate.steps(lambda: is_up() or bool(host.driver.reply() and not host.workers())):
            if not writes and host.redis.entries().unread:
                continue
            addressed = replace(step, server=step.server or name)
            if writes and (step.command.lower() in GET_ENTRY or is_due(writes, addressed)):
                break
            writes += [addressed] if step.command in commands else []
        _kill(host.workers())
    cluster.reply(name, host.driver)
    sent = format_list(dict.fromkeys(f"{step.command} to {step.server}" for step in writes))
    cluster.note(
        f"worker on {name} killed in {cluster.added[-1]} after sending {sent or 'nothing'}"
    )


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
    replicas.observe(f"Before the server on {name} restarted")

    suspend(victim.workers())
    victim.redis.stop(SIGKILL)
    victim.redis.dump.write_bytes(checkpoint)  # the submission may have saved a newer one
    cluster.cut(isolate(HOSTS, [name]), is_noted=False)  # so that it cannot catch up unobserved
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
    cluster.cut(cuts)
    cluster.count()
    missing = replicas.observe("During a partition")
    cluster.heal()
    return missing


def _write_commands(cluster: Cluster) -> set[str]:
    names = {*cluster.hosts["h1"].redis.client.acl_cat("write"), *SCRIPTS} - GET_ENTRY
    return {name.upper() for name in names}


def _kill(workers: list[psutil.Process]) -> None:
    for worker in workers:
        with suppress(psutil.NoSuchProcess):
            worker.kill()
    for worker in workers:
        with suppress(psutil.NoSuchProcess):
            while worker.status() != psutil.STATUS_ZOMBIE:
                time.sleep(POLL_SECONDS)


TESTS = {test.__name__: test for test in (healthy, partition, repeated, repairs, killed, rollback)}


def run(task: Task, python: str, server: str) -> Outcome:
    """Run one of the tests, and return what was observed."""
    cluster = Cluster(task, python, server)
    replicas = Replicas(cluster)
    output = Output(cluster.collector)
    hosts = [HOSTS[(task.seed - 1 + place) % len(HOSTS)] for place in range(len(HOSTS))]
    failure = None
    try:
        cluster.connect()
        TESTS[task.fault](cluster, replicas, hosts)
        if cluster.unused:
            cluster.count(each=len(cluster.unused))
            replicas.repair(hosts[0], "After the last read repair")
    except Failed as error:
        failure = error
    seconds = time.monotonic() - cluster.began
    kill_all(task.user)
    output.wait(OUTPUT_SECONDS)
    refused = set()
    for host in HOSTS:
        with cluster.network.inside(host):
            refused.update(cluster.limits.refused(could_not_fork=output.could_not_fork))
    if not (failure or replicas.have_diverged or task.fault in NO_FAULTS):
        cluster.broken.append(NO_DIVERGENCE)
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
