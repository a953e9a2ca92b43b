"""The three hosts that run a submission, with operations to count files and cut links.

The replicas are read and repaired through the submission, and the test ends if they are wrong.
"""

from __future__ import annotations

import subprocess
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import psutil

from faultline.cluster.faults.network.topology import isolate
from faultline.course.grader.sandbox import installation, load
from faultline.course.grader.sandbox.lab5.driver_process import Driver, Reply
from faultline.course.grader.sandbox.lab5.network import ADDRESSES, SWITCH, Network
from faultline.course.grader.sandbox.limits import Limits
from faultline.course.grader.sandbox.redis_service import Entries, RedisService
from faultline.course.grader.sandbox.sandbox_messages import TIMED_OUT, Task
from faultline.course.grader.sandbox.user_processes import (
    descendants,
    is_alive,
    kill,
    processes,
    select,
)
from faultline.course.lab_contract import PATIENCE_SECONDS, SETTLE_SECONDS, STREAM, TOP_WORDS
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural

HOSTS = tuple(ADDRESSES)
#: The number of workers on each host, and of files that each host gets in one round.
WORKERS = BATCH = 2
#: How often to check for progress, and how often to check the limits.
POLL_SECONDS, LIMITS_SECONDS = 0.01, 0.5


class Failed(Exception):
    """Raised to end a test early. The message says why."""


class Stuck(Failed):
    """Raised if the submission makes no progress."""


class TimedOut(Stuck):
    """Raised if the time limit is reached before the submission can be considered stuck."""


class WrongCounts(Failed):
    """Raised if the replicas are wrong. The controller explains how, so the message is optional."""


@dataclass
class Host:
    """A host's programs.

    The driver adds files, starts workers and repairs. Counts are read by a separate process, so
    that they cannot come from the driver's memory.
    """

    redis: RedisService
    driver: Driver
    reader: Driver

    def workers(self) -> list[psutil.Process]:
        with suppress(psutil.Error):
            return select(descendants(self.driver.process.pid), is_alive)
        return []

    def kill_workers(self) -> None:
        workers = self.workers()
        kill(workers)
        while select(workers, is_alive):
            time.sleep(POLL_SECONDS)


class Cluster:
    """Runs a submission on three hosts. Most methods raise `Failed` if it misbehaves.

    See `Outcome` for the public attributes. ``collector`` is a process that prints the output of
    all the submission's programs.
    """

    def __init__(self, task: Task, python: str, server: str) -> None:
        installation.install(task)
        self.task = task
        self.limits = Limits(task)
        self.network = Network(task.seconds)
        self.collector = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.collector.stdin  # noqa: S101 - narrows the type
        self.hosts: dict[str, Host] = {}
        with self.collector.stdin as output:
            for name, address in ADDRESSES.items():
                redis = RedisService(server, task.user + 1, address)
                with self.network.inside(name):
                    driver = Driver(self.limits, python, name, output.fileno())
                    reader = Driver(self.limits, python, name, output.fileno())
                    redis.start()
                self.library_error = installation.load_library(redis.client)
                self.hosts[name] = Host(redis, driver, reader)
        self.began = self._checked = time.monotonic()
        self.unused = deque(task.markers)
        self.added: list[str] = []
        self.broken: list[str] = []
        self.measurements: dict[str, float] = {}

    def note(self, text: str) -> None:
        self.broken.append(f"{time.monotonic() - self.began:.1f} s: {text}")

    def timer(self, seconds: float) -> Callable[[], bool]:
        """Return a function that enforces the run's limits and says whether the time is up."""
        until = load.now() + seconds

        def is_up() -> bool:
            now = time.monotonic()
            if now > self._checked + LIMITS_SECONDS:
                self._checked = now
                if reason := self.limits.poll(processes(self.task.user)):
                    raise Failed(reason)
            if now > self.began + self.task.seconds:
                raise TimedOut(f"{TIMED_OUT} after {self.task.seconds:g} s.")
            return load.now() > until

        return is_up

    def wait(self, left: Callable[[], object], seconds: float = 0) -> bool:
        """Wait until ``left`` returns a false value. Return False if it stops changing first."""
        last, is_up = None, self.timer(0)
        while value := left():
            if value != last:
                last, is_up = value, self.timer(seconds or PATIENCE_SECONDS)
            if is_up():
                return False
            time.sleep(POLL_SECONDS)
        return True

    def reply(self, host: str, driver: Driver) -> Reply:
        """Wait for the call that a driver or reader is making, and check that it succeeded."""
        is_up = self.timer(PATIENCE_SECONDS)
        while not (reply := driver.reply()):
            if is_up():
                raise Stuck(
                    f"{driver.call}() on {host} did not return within {PATIENCE_SECONDS:g} s."
                )
            time.sleep(POLL_SECONDS)
        if reply.error:
            raise Failed(f"On {host}, {reply.error}")
        return reply

    def call(self, host: str, name: str, *arguments: object) -> Reply:
        """Make a call in a host's driver, and measure the traffic between the hosts meanwhile."""
        before = self.network.traffic()
        self.hosts[host].driver.send(name, *arguments)
        reply = self.reply(host, self.hosts[host].driver)
        return replace(reply, traffic=self.network.traffic() - before)

    def connect(self, servers: Sequence[str] = HOSTS) -> None:
        """Create an `AvailableRedis` in every driver and reader, with its own server first."""
        for name, host in self.hosts.items():
            ips = [ADDRESSES[server] for server in sorted(servers, key=lambda one: one != name)]
            host.driver.send("connect", ips, True)
            host.reader.send("connect", ips, False)
        for name, host in self.hosts.items():
            self.reply(name, host.driver)
            self.reply(name, host.reader)

    def start_workers(self) -> None:
        for host in HOSTS:
            self.call(host, "create_and_run", WORKERS)

    def add(self, hosts: Sequence[str] = HOSTS, each: int = BATCH) -> None:
        """Have the hosts' drivers add new files, as long as there are any left."""
        files = [self.unused.popleft() for _ in range(min(each * len(hosts), len(self.unused)))]
        self.added += files
        for place, host in enumerate(hosts):
            paths = [str(installation.DATA / name) for name in files[place :: len(hosts)]]
            self.call(host, "add_file", *paths)

    def finish(self, hosts: Sequence[str] = HOSTS) -> None:
        """Wait until every entry in the hosts' streams is acknowledged."""
        # Polling uses CPU time. Follow one host at a time, so that it costs the same however many
        # servers a timed job uses.
        busy, is_check_due = deque(hosts), self.timer(LIMITS_SECONDS)

        def left() -> tuple[str, int] | None:
            nonlocal is_check_due
            while busy and not (number := self.hosts[busy[0]].redis.entries().left):
                busy.popleft()
            if is_check_due():
                is_check_due = self.timer(LIMITS_SECONDS)
                self._check_workers(busy)
            return (busy[0], number) if busy else None

        self.wait(left)
        streams = {host: self.hosts[host].redis.entries() for host in hosts}
        for host, entries in streams.items():
            if not entries.group:
                raise Failed(
                    f"The server on {host} has no stream {STREAM!r} with a consumer group."
                )
        if stalled := {host: entries for host, entries in streams.items() if entries.left}:
            raise Stuck(" ".join(self._explain_stalls(stalled)))

    def _check_workers(self, hosts: Iterable[str]) -> None:
        for host in hosts:
            if not self.hosts[host].workers() and self.hosts[host].redis.entries().left:
                raise Failed(f"All workers on {host} exited{self._while_cut_off(host)}.")

    def _while_cut_off(self, host: str) -> str:
        peers = {other for cut in self.network.cuts if host in cut for other in cut} - {host}
        return f" while it was cut off from {format_list(sorted(peers))}" if peers else ""

    def _explain_stalls(self, streams: Mapping[str, Entries]) -> Iterator[str]:
        for host, entries in streams.items():
            if cut_off := self._while_cut_off(host):
                what = "nothing" if entries.left >= BATCH else "only some of its files"
                yield f"{host} counted {what}{cut_off}."
            elif entries.pending:
                files = plural(entries.pending, "file")
                yield f"The workers on {host} read {files} that they never acknowledged."
            else:
                yield f"The workers on {host} never read {plural(entries.unread, 'file')}."
        if self.network.cuts:
            yield "Workers must give up on unreachable servers, and acknowledge a file as soon as"
            yield "any server has accepted it."
        elif not any(entries.unread or entries.claims for entries in streams.values()):
            yield "No worker called XAUTOCLAIM to take over abandoned files."
        yield f"The grader waited for {PATIENCE_SECONDS:g} s."

    def count(self, each: int = BATCH) -> None:
        self.add(each=each)
        self.finish()

    def heal(self) -> None:
        """End the partition, after closing the connections that clients gave up on.

        TCP would otherwise deliver their lost commands at some point after healing, and so hide a
        faulty repair in some runs but not in others.
        """
        # Ask the servers first, so that a new connection is not mistaken for a closed one.
        clients = {name: host.redis.client.client_list() for name, host in self.hosts.items()}
        still_open = {one for host in HOSTS for one in self.network.open_connections(host)}
        for name, rows in clients.items():
            for row in rows:
                if row["addr"] not in still_open and not row["addr"].startswith((SWITCH, "[")):
                    self.hosts[name].redis.client.client_kill_filter(_id=row["id"])
        self.network.heal()


class Replicas:
    """The counts on each host, as they were last read. See `Outcome` for the other attributes."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.counts: dict[str, dict[str, int]] = {}
        self.stage = "Without any fault or repair"
        self.top_error = ""
        self.have_diverged = False

    def _read(self) -> list[list[int]]:
        """Read every replica, and return how often each server has counted each added file."""
        for name, host in self._cluster.hosts.items():
            host.reader.send("get_counts", ADDRESSES[name])
        for name, host in self._cluster.hosts.items():
            counts = self._cluster.reply(name, host.reader).result
            self.counts[name] = {str(word): int(n) for word, n in counts.items() if n}
        markers = [self._cluster.task.markers[name] for name in self._cluster.added]
        times = [
            [counts.get(word, 0) // number for counts in self.counts.values()]
            for word, number in markers
        ]
        if any(number > 1 for row in times for number in row):
            raise WrongCounts
        return times

    def _are_equal(self) -> bool:
        return all(counts == self.counts["h1"] for counts in self.counts.values())

    def _differ(self) -> bool:
        return not (all(map(all, self._read())) and self._are_equal())

    def observe(self, stage: str) -> int:
        """Check that every file is on a server, once. Return how many copies are missing."""
        self.stage = stage
        times: list[list[int]] = []

        def is_file_lost() -> bool:
            times[:] = self._read()
            return not all(map(any, times))

        if not self._cluster.wait(is_file_lost, SETTLE_SECONDS):
            raise WrongCounts
        self.have_diverged |= not self._are_equal()
        return sum(row.count(0) for row in times)

    def have_converged(self) -> bool:
        """Return whether all replicas are equal and contain every file."""
        return self._cluster.wait(self._differ, SETTLE_SECONDS) and self._agree_in_isolation()

    def _agree_in_isolation(self) -> bool:
        # Isolate the hosts, so that a reader cannot fill in gaps from another server.
        self._cluster.network.cut(isolate(HOSTS, HOSTS))
        result = not self._differ()
        self._cluster.heal()
        return result

    def repair(self, host: str, stage: str = "") -> Reply:
        """Run read repair on one host, and check that it leaves every replica correct."""
        self.stage = stage or f"After read repair on {host}"
        self._cluster.note(f"read repair on {host}")
        before = self._cluster.network.traffic()
        reply = self._cluster.call(host, "get_top_words", TOP_WORDS, True)
        # Workers may finish the repair after the call returns, so measure until the replicas agree.
        # Only the readers run meanwhile, and each of them stays on its own host.
        has_settled = self._cluster.wait(self._differ, SETTLE_SECONDS)
        reply = replace(reply, traffic=self._cluster.network.traffic() - before)
        if not (has_settled and self._agree_in_isolation()):
            raise WrongCounts(self._diagnose(host))
        self.check_top(reply.result)
        return reply

    def _diagnose(self, repaired: str) -> str:
        """Find out whether the replicas converge if read repair also runs on the other hosts."""
        counts = dict(self.counts)
        try:
            if self._are_equal():
                return ""
            for host in (*(name for name in HOSTS if name != repaired), repaired):
                self._cluster.call(host, "get_top_words", TOP_WORDS, True)
            if not self._differ():
                return (
                    "The replicas converged only after read repair had run on every host, so it "
                    "probably copies counts in one direction only. A single call must update all "
                    "three servers."
                )
            return "Running read repair on every host did not copy them either."
        except Failed:
            return ""
        finally:
            self.counts = counts

    def check_top(self, top: Any) -> None:
        """Record an error unless ``top`` lists the most frequent words of the replicas."""
        counts = self.counts["h1"]
        highest = sorted(counts.values(), reverse=True)[:TOP_WORDS]
        with suppress(TypeError, ValueError, KeyError):
            if [counts[word] for word, _ in top] == [*dict(top).values()] == highest:
                return
        self.top_error = (
            "get_top_words(n) must return the n most frequent words as (word, count) pairs, in "
            f"descending order, but get_top_words({TOP_WORDS}) returned {top!r:.200}"
        )
