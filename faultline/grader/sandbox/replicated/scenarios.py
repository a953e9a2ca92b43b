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

from redis.exceptions import RedisError

from faultline.faults.network.topology import Cuts, at_random, isolate
from faultline.grader.sandbox.captured_output import Output, explain_missing
from faultline.grader.sandbox.paused_writes import GET_ENTRY, commit_commands
from faultline.grader.sandbox.replicated.cluster import (
    BATCH,
    HOSTS,
    PATIENCE_SECONDS,
    TOP,
    Cluster,
    Failed,
    Replicas,
    TimedOut,
    WrongCounts,
)
from faultline.grader.sandbox.replicated.driver_process import Gate, HeldCommand
from faultline.grader.sandbox.sandbox_messages import (
    MISSED_WRITE,
    NO_DIVERGENCE,
    NO_FAULTS,
    Outcome,
    Task,
)
from faultline.grader.sandbox.user_processes import kill_all, processes, resume, suspend
from provision.reporting.formats import format_list

#: How long to wait for something that a paused or interrupted repair may legitimately block.
BLOCKED_SECONDS = 3.0
#: After this long, the timed job is no longer repeated.
COMPARISON_SECONDS = 5.0
MAX_INTERRUPTIONS = 10
Commands = list[HeldCommand]
#: When to kill a worker, given the writes that it has sent for a file and its next command.
KILL_POINTS: tuple[Callable[[Commands, HeldCommand], bool], ...] = (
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
    everyone = isolate(HOSTS, HOSTS)
    cluster.start_workers()
    cluster.count()

    def is_due(writes: Commands) -> bool:
        # Some designs begin with a lock or a script that only reads, so vary the point.
        return len(writes) > (cluster.task.seed - 1) % 3

    _diverge(cluster, replicas, everyone, heal=False)
    with _paused_repair(cluster, first, is_due):
        cluster.note(f"concurrent read repair on {second}")
        (other := cluster.hosts[second].driver).send("get_top_words", TOP, True)
        cluster.await_reply(other, BLOCKED_SECONDS)
    cluster.reply(first, cluster.hosts[first].driver)
    cluster.reply(second, other)
    replicas.repair(third, f"After concurrent repairs on {first} and {second}")
    replicas.repair(third, f"After read repair ran twice in a row on {third}")

    _diverge(cluster, replicas, everyone, heal=False)
    with _paused_repair(cluster, second, is_due):
        cluster.note("more files counted during the repair")
        cluster.add([first, third])
        streams = [host.redis for host in cluster.hosts.values()]
        cluster.wait(lambda: sum(redis.entries().left for redis in streams), BLOCKED_SECONDS)
    cluster.reply(second, cluster.hosts[second].driver)
    cluster.finish()
    replicas.repair(first, f"After a repair on {second} overlapped with counting")

    _diverge(cluster, replicas, everyone, heal=False)
    _interrupt_repairs(cluster, third)
    replicas.repair(first, f"After interrupted repairs on {third} and a complete one on {first}")


def _interrupt_repairs(cluster: Cluster, host: str) -> None:
    """Interrupt a host's repairs with partitions, at a different kind of write each time."""
    driver = cluster.hosts[host].driver
    tried: set[tuple[str, ...]] = set()

    def is_due(writes: Commands) -> bool:
        pair = tuple(step.name for step in writes[-2:]) if tried else ()
        if writes[-1].server == host or pair in tried or len(pair) == 1:
            return False
        tried.add(pair)
        return True

    # The first time, the command arrives and only its reply is lost.
    one_way = frozenset((other, host) for other in HOSTS if other != host)
    for cuts in (one_way, *[isolate(HOSTS, [host])] * MAX_INTERRUPTIONS):
        with _paused_repair(cluster, host, is_due, interrupt=True) as is_paused:
            if is_paused:
                cluster.cut(cuts)
        if not is_paused:
            cluster.reply(host, driver)
            break
        cluster.await_reply(driver, BLOCKED_SECONDS)
        cluster.heal()
        cluster.reply(host, driver, may_fail=True)


@contextmanager
def _paused_repair(
    cluster: Cluster, host: str, is_due: Callable[[Commands], bool], *, interrupt: bool = False
) -> Iterator[bool]:
    """Heal any partition, start a repair, and pause it before one of its writes.

    Before each write, ``is_due`` is called with the writes so far, including that one. Yield
    whether the repair was paused. It continues when the block ends. Set ``interrupt`` if it is
    expected to fail.
    """
    driver = cluster.hosts[host].driver
    commands, is_up = commit_commands(cluster.hosts[host].redis), cluster.timer(PATIENCE_SECONDS)
    # Keep other processes from repairing in the background, which would leave nothing to write.
    others = [one for one in processes(cluster.task.user) if one.pid != driver.process.pid]
    has_work, is_paused = bool(cluster.network.cuts), False
    writes: Commands = []
    with Gate(host) as gate:
        suspend(others)
        cluster.heal()
        driver.send("get_top_words", TOP, True, stepped=True, quiet=interrupt)
        for step in gate.steps(lambda: is_up() or bool(driver.reply())):
            if step.name.lower() in commands:
                writes.append(step)
                if is_paused := is_due(writes):
                    cluster.note(f"repair on {host} paused before {step.name} to {step.server}")
                    break
        resume(others)
        if has_work and not is_paused:
            _note_missed_write(cluster)
        yield is_paused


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
    cluster: Cluster, name: str, is_due: Callable[[Commands, HeldCommand], bool]
) -> None:
    """Give a new file to a host's only worker, and kill the worker once ``is_due`` is true."""
    host = cluster.hosts[name]
    commands = commit_commands(host.redis)
    cluster.add([name], 1)
    writes: Commands = []
    is_up = cluster.timer(PATIENCE_SECONDS)
    with Gate(name) as gate:
        host.driver.send("create_and_run", 1, stepped=True)
        for step in gate.steps(lambda: is_up() or bool(host.driver.reply() and not host.workers())):
            if not writes and host.redis.entries().unread:
                continue
            if writes and (step.name.lower() in GET_ENTRY or is_due(writes, step)):
                break
            writes += [step] if step.name.lower() in commands else []
        host.kill_workers()
    cluster.reply(name, host.driver)
    if sent := format_list(dict.fromkeys(f"{step.name} to {step.server}" for step in writes)):
        cluster.note(f"worker on {name} killed during {cluster.added[-1]}, after sending {sent}")
    else:
        _note_missed_write(cluster)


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
    cluster.cut(isolate(HOSTS, [name]), is_noted=False)  # so that it cannot catch up unobserved
    with cluster.network.inside(name):
        victim.redis.start()
    cluster.note(f"server on {name} killed and restarted from that checkpoint")
    replicas.observe(stage := f"After the server on {name} restarted from an old checkpoint")
    cluster.heal()
    resume(victim.workers())
    cluster.count()
    replicas.repair(hosts[1], f"{stage} and read repair ran")


def _diverge(cluster: Cluster, replicas: Replicas, cuts: Cuts, *, heal: bool = True) -> int:
    """Count files on every host during a partition. Return how many copies of files are missing."""
    cluster.cut(cuts)
    cluster.count()
    missing = replicas.observe("During a partition")
    if heal:
        cluster.heal()
    return missing


def _note_missed_write(cluster: Cluster) -> None:
    if MISSED_WRITE not in cluster.broken:
        cluster.broken.append(MISSED_WRITE)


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
    except RedisError as error:  # for example, an endless Lua script is blocking it
        failure = Failed(f"A Redis server stopped responding to the grader: {error}")
    seconds = time.monotonic() - cluster.began
    kill_all(task.user)
    output.wait()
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
