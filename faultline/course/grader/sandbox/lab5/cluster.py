"""The three hosts that run a submission, with operations to count files and inject faults."""

from __future__ import annotations

import subprocess
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from signal import SIGKILL

import psutil

from faultline.cluster.faults.network.topology import isolate
from faultline.course.grader.sandbox import installation, load, paths
from faultline.course.grader.sandbox.captured_output import Output
from faultline.course.grader.sandbox.lab5.driver_process import Driver, Reply
from faultline.course.grader.sandbox.lab5.network import ADDRESSES, SWITCH, Network
from faultline.course.grader.sandbox.limits import Limits
from faultline.course.grader.sandbox.redis_service import Entries, RedisService
from faultline.course.grader.sandbox.sandbox_messages import TIMED_OUT, Task
from faultline.course.grader.sandbox.user_processes import (
    descendants,
    is_alive,
    kill,
    resume,
    select,
    suspend,
)
from faultline.course.lab_contract import PATIENCE_SECONDS, STREAM, TOP_WORDS
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural

HOSTS = tuple(ADDRESSES)
WORKERS_PER_HOST = 2
#: The number of files that each host gets in one round, which is one for each worker.
FILES_PER_ROUND = WORKERS_PER_HOST
#: How often to check for progress.
POLL_SECONDS = 0.01
#: How often to check the limits, and that the workers are alive.
CHECK_SECONDS = 0.5

#: The word counts on each host's server.
ReplicaCounts = dict[str, dict[str, int]]


class Failed(Exception):
    """Raised to end a test early. The message says why."""


class Stuck(Failed):
    """Raised if the submission makes no progress."""


class TimedOut(Stuck):
    """Raised if the time limit is reached before the submission can be considered stuck."""


@dataclass
class Host:
    """A host's programs.

    The driver adds files and repairs, and is normally also the ``worker_parent``. Counts are read
    by a separate process, so that they cannot come from the driver's memory.
    """

    redis: RedisService
    driver: Driver
    reader: Driver
    worker_parent: Driver

    def workers(self) -> list[psutil.Process]:
        with suppress(psutil.Error):
            return select(descendants(self.worker_parent.process.pid), is_alive)
        return []

    def kill_workers(self) -> None:
        workers = self.workers()
        kill(workers)
        while select(workers, is_alive):
            time.sleep(POLL_SECONDS)


class Cluster:
    """Runs a submission on three hosts. Most methods raise `Failed` if it misbehaves."""

    def __init__(self, task: Task, python: str, server: str) -> None:
        installation.install(task)
        self.task = task
        self.limits = Limits(task)
        self.network = Network(task.seconds)
        self._python = python

        # All of the submission's programs print through this process.
        collector = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert collector.stdin  # noqa: S101 - narrows the type
        self._output_pipe = collector.stdin
        self.output = Output(collector)

        self.hosts = {name: self._start_host(name, server) for name in HOSTS}
        for host in self.hosts.values():
            self.library_error = installation.load_library(host.redis.client)

        #: How long a call may take, and how long the workers may go without acknowledging a file.
        self.patience_seconds = PATIENCE_SECONDS
        self.poll_seconds = POLL_SECONDS
        self._began = time.monotonic()
        self._limits_checked_at = self._began

        #: The input files that are yet to be added to a stream, and those that have been.
        self.unused = deque(task.markers)
        self.added: list[str] = []
        #: What the test has done so far, with the times.
        self.notes: list[str] = []
        self.measurements: dict[str, float] = {}

    def _start_host(self, name: str, server: str) -> Host:
        driver = self._start_driver(name)
        reader = self._start_driver(name)
        redis = RedisService(server, self.task.user + 1, ADDRESSES[name])
        with self.network.inside(name):
            redis.start()
        return Host(redis, driver, reader, worker_parent=driver)

    def _start_driver(self, host: str) -> Driver:
        with self.network.inside(host):
            return Driver(self.limits, self._python, host, self._output_pipe.fileno())

    def stop(self) -> None:
        """Kill the submission's processes, and wait for the rest of their output."""
        self.limits.kill_all()
        self._output_pipe.close()
        self.output.wait()

    def blocked_actions(self) -> list[str]:
        """List the actions that the sandbox blocked on any host."""
        actions = set()
        for host in HOSTS:
            with self.network.inside(host):
                actions.update(self.limits.refused(self.output))
        return sorted(actions)

    @property
    def elapsed_seconds(self) -> float:
        return time.monotonic() - self._began

    def note(self, text: str) -> None:
        self.notes.append(f"{self.elapsed_seconds:.1f} s: {text}")

    # Waiting

    def wait(self, remaining_work: Callable[[], object], patience_seconds: float) -> bool:
        """Wait until ``remaining_work`` returns a false value, and then return True.

        Return False instead if its value stays the same for ``patience_seconds``.
        """
        previous = None
        changed_at = load.now()
        while remaining := remaining_work():
            if remaining != previous:
                previous = remaining
                changed_at = load.now()

            self._enforce_limits()
            if load.now() > changed_at + patience_seconds:
                return False
            time.sleep(self.poll_seconds)
        return True

    def _enforce_limits(self) -> None:
        if time.monotonic() > self._limits_checked_at + CHECK_SECONDS:
            self._limits_checked_at = time.monotonic()
            if reason := self.limits.poll():
                raise Failed(reason)

        if self.elapsed_seconds > self.task.seconds:
            raise TimedOut(f"{TIMED_OUT} after {self.task.seconds:g} s.")

    # Calls to the submission

    def _await_reply(self, driver: Driver) -> Reply:
        """Wait for the call that a driver or reader is making, and check that it succeeded."""
        give_up_at = load.now() + self.patience_seconds
        while not (reply := driver.reply()):
            self._enforce_limits()
            if load.now() > give_up_at:
                raise Stuck(
                    f"{driver.call}() on {driver.host} did not return within "
                    f"{self.patience_seconds:g} s."
                )
            time.sleep(POLL_SECONDS)

        if reply.error:
            raise Failed(f"On {driver.host}, {reply.error}")
        return reply

    def call(self, driver: Driver, method: str, *arguments: object) -> Reply:
        """Make a call in a driver, and measure the traffic between the hosts meanwhile."""
        traffic_before = self.network.traffic()
        driver.send(method, *arguments)
        reply = self._await_reply(driver)
        return replace(reply, traffic=self.network.traffic() - traffic_before)

    def connect(self, servers: Sequence[str] = HOSTS) -> None:
        """Create an `AvailableRedis` in every driver and reader."""
        for host in self.hosts.values():
            _send_connect(host.driver, servers, has_workers=True)
            _send_connect(host.reader, servers, has_workers=False)

        for host in self.hosts.values():
            self._await_reply(host.driver)
            self._await_reply(host.reader)

    def start_workers(self, hosts: Iterable[str] = HOSTS) -> None:
        for name in hosts:
            self.call(self.hosts[name].worker_parent, "create_and_run", WORKERS_PER_HOST)

    def top_words(self, host: str, *, repair: bool) -> Reply:
        return self.call(self.hosts[host].driver, "get_top_words", TOP_WORDS, repair)

    def read_counts(self) -> ReplicaCounts:
        """Read every replica from its own host. Words with a count of zero are left out."""
        for name, host in self.hosts.items():
            host.reader.send("get_counts", ADDRESSES[name])

        replicas = {}
        for name, host in self.hosts.items():
            counts = self._await_reply(host.reader).result
            replicas[name] = {str(word): int(count) for word, count in counts.items() if count}
        return replicas

    # Counting files

    def add_paths(self, host: str, paths: Iterable[object]) -> None:
        self.call(self.hosts[host].driver, "add_file", *map(str, paths))

    def add(self, hosts: Sequence[str] = HOSTS, per_host: int = FILES_PER_ROUND) -> None:
        """Have the hosts' drivers add new input files, as long as there are any left."""
        file_count = min(per_host * len(hosts), len(self.unused))
        files = [self.unused.popleft() for _ in range(file_count)]
        self.added += files

        for position, host in enumerate(hosts):
            share = files[position :: len(hosts)]
            self.add_paths(host, [paths.DATA / name for name in share])

    def count(self, per_host: int = FILES_PER_ROUND) -> None:
        """Add new input files on every host, and wait until they are acknowledged."""
        self.add(per_host=per_host)
        self.finish()

    def finish(self, hosts: Sequence[str] = HOSTS) -> None:
        """Wait until every entry in the hosts' streams is acknowledged."""
        self._follow_streams(hosts)

        streams = {host: self.hosts[host].redis.entries() for host in hosts}
        for host, entries in streams.items():
            if not entries.group:
                raise Failed(
                    f"The server on {host} has no stream {STREAM!r} with a consumer group."
                )

        if stalled := {host: entries for host, entries in streams.items() if entries.left}:
            raise Stuck(self._explain_stalls(stalled))

    def _follow_streams(self, hosts: Sequence[str]) -> None:
        """Wait for as long as the hosts' workers keep acknowledging entries."""
        # Polling uses CPU time. Follow one host at a time, so that it costs the same however many
        # servers a timed job uses.
        busy_hosts = deque(hosts)
        workers_checked_at = load.now()

        def files_left() -> int:
            nonlocal workers_checked_at
            if load.now() > workers_checked_at + CHECK_SECONDS:
                workers_checked_at = load.now()
                self.check_workers(busy_hosts)
            return self.hosts[busy_hosts[0]].redis.entries().left

        while busy_hosts and self.wait(files_left, self.patience_seconds):
            busy_hosts.popleft()

    def check_workers(self, hosts: Iterable[str]) -> None:
        """Raise Failed if a host has files left to count, but no workers."""
        for name in hosts:
            host = self.hosts[name]
            if not host.workers() and host.redis.entries().left:
                raise Failed(f"All workers on {name} exited{self._while_cut_off(name)}.")

    def _while_cut_off(self, host: str) -> str:
        """Return a clause that names the host's unreachable peers, or "" if it has none."""
        peers = self.network.unreachable_peers(host)
        return f" while it was cut off from {format_list(peers)}" if peers else ""

    def _explain_stalls(self, streams: Mapping[str, Entries]) -> str:
        sentences = [self._describe_stall(host, entries) for host, entries in streams.items()]
        if self.network.cuts:
            sentences.append(
                "Workers must give up on unreachable servers, and acknowledge a file as soon as "
                "any server has accepted it."
            )
        elif not any(entries.unread or entries.claims for entries in streams.values()):
            sentences.append("No worker called XAUTOCLAIM to take over abandoned files.")

        sentences.append(f"The grader waited for {self.patience_seconds:g} s.")
        return " ".join(sentences)

    def _describe_stall(self, host: str, entries: Entries) -> str:
        if while_cut_off := self._while_cut_off(host):
            amount = "nothing" if entries.left >= FILES_PER_ROUND else "only some of its files"
            return f"{host} counted {amount}{while_cut_off}."
        if entries.pending:
            files = plural(entries.pending, "file")
            return f"The workers on {host} read {files} that they never acknowledged."
        return f"The workers on {host} never read {plural(entries.unread, 'file')}."

    # Faults

    def heal(self) -> None:
        """End the partition, after closing the connections that clients gave up on.

        TCP would otherwise deliver their lost commands at some point after healing, and so hide a
        faulty repair in some runs but not in others.
        """
        # Ask the servers first, so that a new connection is not mistaken for a closed one.
        connections = {host.redis: host.redis.connections() for host in self.hosts.values()}
        still_open = self.network.open_connections()

        for redis, clients in connections.items():
            for client in clients:
                is_grader = client.address.startswith(SWITCH)
                is_local_ipv6 = client.address.startswith("[")
                if client.address not in still_open and not is_grader and not is_local_ipv6:
                    redis.client.client_kill_filter(_id=client.id)
        self.network.heal()

    @contextmanager
    def isolated(self, hosts: Sequence[str]) -> Iterator[None]:
        """Cut each of the hosts off from all others for the duration of a `with` block."""
        self.network.cut(isolate(HOSTS, hosts))
        yield
        self.heal()

    @contextmanager
    def suspended_workers(self, host: str) -> Iterator[None]:
        suspend(self.hosts[host].workers())
        yield
        resume(self.hosts[host].workers())

    def save_checkpoint(self, host: str) -> bytes:
        """Have a server save a checkpoint, and return a copy that it cannot overwrite."""
        redis = self.hosts[host].redis
        redis.client.save()
        return redis.dump.read_bytes()

    @contextmanager
    def rolled_back(self, host: str, checkpoint: bytes) -> Iterator[None]:
        """Kill a server and restart it from a checkpoint.

        Until the `with` block ends, the host is cut off and its workers are suspended, so that the
        server cannot catch up unobserved.
        """
        redis = self.hosts[host].redis
        with self.suspended_workers(host):
            redis.stop(SIGKILL)
            redis.dump.write_bytes(checkpoint)

            with self.isolated([host]):
                with self.network.inside(host):
                    redis.start()
                self.note(f"server on {host} killed and restarted from that checkpoint")
                yield

    @contextmanager
    def separately_started_workers(self, name: str) -> Iterator[None]:
        """Run a host's workers in a new interpreter, and then replace them with the driver's.

        As on a real cluster, the two sets of workers share neither memory nor a seed for `hash`.
        """
        host = self.hosts[name]
        parent = self._start_driver(name)
        _send_connect(parent, HOSTS, has_workers=True)
        self._await_reply(parent)
        host.worker_parent = parent
        self.start_workers([name])
        yield

        host.kill_workers()
        parent.process.kill()
        parent.process.wait()
        host.worker_parent = host.driver
        self.start_workers([name])
        self.note(f"workers on {name} replaced by new ones, whose hash() has a different seed")


def _send_connect(driver: Driver, servers: Sequence[str], *, has_workers: bool) -> None:
    """Have a driver connect to the servers, starting with its own if that is one of them."""
    local_first = sorted(servers, key=lambda server: server != driver.host)
    driver.send("connect", [ADDRESSES[server] for server in local_first], has_workers)
