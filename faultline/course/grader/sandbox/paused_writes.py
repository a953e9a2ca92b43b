"""Pause writes in Redis to catch a worker in the middle of a commit, or with an uncommitted file.

To interrupt a commit, we pause all writes and wait for a worker to start one. We then suspend that
worker and let Redis run the blocked command. If the commit needs more than one command, it is left
half done.

Redis cannot tell us which process holds an entry. Workers may share a consumer name or read inside
a Lua function, and an XREADGROUP may return nothing. We therefore suspend all workers and let them
take turns, one write at a time. An entry that is read during a turn belongs to that turn's worker.

A worker's connections are identified by their ports, which both Redis and the kernel report.
"""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Container, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import psutil
from redis.exceptions import RedisError

from faultline.course.grader.sandbox import run_reaper
from faultline.course.grader.sandbox.redis_service import ClientConnection, RedisService
from faultline.course.grader.sandbox.user_processes import (
    descendants,
    inspecting,
    resume,
    survey,
    suspend,
)
from faultline_common.waiting import Deadline, attempts, wait_until

#: The commands that fetch a stream entry.
FETCH_COMMANDS = {"xreadgroup", "xautoclaim", "xclaim"}
#: The commands that can write even though they are not in the "write" ACL category.
SCRIPT_COMMANDS = {"exec", "eval", "evalsha", "fcall"}
#: The commands that change a word's count.
COUNT_COMMANDS = {"zincrby", "zadd"}

#: The longest time to pause writes, or to wait for a fault to become due.
HOLD_SECONDS = 1.0
POLL_SECONDS = 0.005
#: How many times to pause writes while trying to catch the start of a commit.
COMMIT_TRIES = 5
#: Redis resumes writes automatically after this many milliseconds.
MAX_PAUSE_MS = 10_000
#: The longest time for one worker's turn.
TURN_SECONDS = 0.02
#: How long the workers may take turns before we give up.
ALL_TURNS_SECONDS = 3.0

#: The command line of the `cpulimit` stand-in.
CPU_LIMITER = re.compile(r"/cpulimit .*-p(?:id)?[ =]?(?P<pid>\d+)")


@dataclass(frozen=True)
class StoppedWorker:
    """A suspended worker, the port of its connection, and its last command in uppercase."""

    process: psutil.Process
    port: str
    command: str

    @property
    def was_fetching(self) -> bool:
        return self.command.lower() in FETCH_COMMANDS


class WritePauser:
    """Delays the workers' writes to Redis, so that a worker can be stopped at a chosen point.

    The workers are the descendants of the process ``client_pid``.
    """

    def __init__(self, redis: RedisService, client_pid: int) -> None:
        self._redis = redis
        self._client_pid = client_pid
        self._last_write: dict[psutil.Process, str] = {}
        #: A command that changed counts outside a function or transaction, if we saw one.
        self.single_write = ""

    @contextmanager
    def pause(self) -> Iterator[dict[str, str]]:
        """Pause all writes in Redis for the duration of a `with` block.

        Yield a dict that maps each client's port to the last command it sent. Clients that are
        already blocked are left out.
        """
        pipeline = self._redis.client.pipeline(transaction=False)
        pipeline.client_pause(MAX_PAUSE_MS, all=False)
        pipeline.client_list()
        try:
            _, rows = pipeline.execute()
            yield {
                connection.port: connection.command
                for connection in map(ClientConnection.decode, rows)
                if not connection.is_blocked
            }
        finally:
            with suppress(RedisError):
                self._redis.client.client_unpause()

    def stop_in_commit(self) -> StoppedWorker | None:
        """Suspend a worker just after it sends the first Redis command of a commit.

        Return None if no worker is committing.
        """
        commit_commands = {*self._redis.client.acl_cat("write"), *SCRIPT_COMMANDS} - FETCH_COMMANDS
        suspended: list[psutil.Process] = []
        try:
            for try_number in range(1, COMMIT_TRIES + 1):
                with self.pause() as last_commands:
                    resume(suspended)
                    suspended = []

                    # Prefer workers that have not started committing. Any other worker might be on
                    # the last command of its commit, where a kill would be harmless.
                    workers = self._workers_by_port()
                    preferred = {
                        port for port in workers if last_commands.get(port) not in commit_commands
                    }
                    blocked = self._wait_for_commit(workers, preferred, commit_commands)
                    if not blocked:
                        return None

                    committing = [port for port in blocked if blocked[port] in commit_commands]
                    candidates = [port for port in committing if port in preferred]
                    if not candidates and try_number == COMMIT_TRIES:
                        candidates = committing
                    if candidates:
                        port = candidates[0]
                        self._suspend_writer(workers[port], port)
                        return StoppedWorker(workers[port], port, blocked[port].upper())

                    # Allow each worker only one write per try. Otherwise, the next commit could
                    # start between two tries, and we would miss its first command again.
                    suspended = [workers[port] for port in blocked]
                    suspend(suspended)
                time.sleep(POLL_SECONDS)
            return None
        finally:
            resume(suspended)

    def _wait_for_commit(
        self, ports: Collection[str], preferred: Collection[str], commit_commands: Container[str]
    ) -> dict[str, str]:
        """Wait until a ``preferred`` port is blocked in a commit, or all ``ports`` are blocked.

        Return the commands that are blocked by then, or after HOLD_SECONDS.
        """
        for _ in attempts(HOLD_SECONDS, POLL_SECONDS):
            blocked = self._blocked_commands(ports)
            has_commit = any(blocked.get(port, "") in commit_commands for port in preferred)
            if has_commit or len(blocked) == len(ports):
                break
        return blocked

    def step(self, worker: StoppedWorker) -> StoppedWorker | None:
        """Let a stopped worker send its next write, and stop it again.

        Return None if it sends nothing within HOLD_SECONDS.
        """
        port = worker.port
        with self.pause():
            worker.process.resume()
            blocked = wait_until(lambda: self._blocked_commands([port]), HOLD_SECONDS, POLL_SECONDS)
            self._suspend_writer(worker.process, port)

        if not blocked:
            return None
        return StoppedWorker(worker.process, port, blocked[port].upper())

    def _suspend_writer(self, worker: psutil.Process, port: str) -> None:
        """Suspend a worker, and record its last command if that is not part of an atomic commit."""
        worker.suspend()
        for connection in self._redis.connections():
            changes_counts = connection.port == port and connection.command in COUNT_COMMANDS
            if changes_counts and not connection.is_in_transaction:
                self.single_write = connection.command.upper()

    def stop_with_entry(self, skip: psutil.Process | None = None) -> StoppedWorker | None:
        """Suspend a worker that has just read an entry, or return None if no worker reads one.

        ``skip`` is a suspended worker that must stay suspended.
        """
        workers: set[psutil.Process] = set()
        limiters: dict[psutil.Process, int] = {}
        deadline = Deadline(ALL_TURNS_SECONDS)
        try:
            with self.pause():
                limiters = _cpu_limiters()  # these would resume their workers out of turn
                known_processes = descendants(self._client_pid)
                workers = known_processes - limiters.keys() - {skip}
                suspend([*limiters, *workers])

            for reader in self._take_turns(workers, deadline):
                if reader.process.pid in limiters.values():
                    continue
                if descendants(self._client_pid) - known_processes:
                    return None  # a worker that started later may have read the entry

                workers.remove(reader.process)
                return reader
            return None
        finally:
            resume([*workers, *limiters])

    def _take_turns(
        self, workers: Collection[psutil.Process], deadline: Deadline
    ) -> Iterator[StoppedWorker]:
        """Let suspended workers write in turn, and yield each one that receives an entry."""
        while not deadline.has_passed and (owners := self._workers_by_port()):
            for worker in workers:
                ports = {port for port, owner in owners.items() if owner == worker}
                with suppress(psutil.NoSuchProcess):
                    if reader := self._take_turn(worker, ports):
                        yield reader

    def _take_turn(self, worker: psutil.Process, ports: set[str]) -> StoppedWorker | None:
        """Let a suspended worker send one write. Return the worker if it received an entry."""
        with self.pause():
            before = self._redis.entries()
            worker.resume()
            blocked = wait_until(lambda: self._blocked_commands(ports), TURN_SECONDS, POLL_SECONDS)
            suspend([worker])
        if not blocked:
            return None

        port = min(blocked)
        command = blocked[port]
        is_plain_write = command not in FETCH_COMMANDS | SCRIPT_COMMANDS
        is_repeating = is_plain_write and self._last_write.get(worker) == command
        self._last_write[worker] = command
        if is_repeating:  # a worker that sends one command per word would need thousands of turns
            worker.resume()
            time.sleep(TURN_SECONDS)
            suspend([worker])

        after = self._redis.entries()
        has_read = after.unread < before.unread
        has_committed = is_repeating and after.pending < before.pending
        if has_read and not has_committed:
            return StoppedWorker(worker, port, command.upper())
        return None

    def _blocked_commands(self, ports: Container[str]) -> dict[str, str]:
        """Return the blocked commands of the clients on the given ports, keyed by port."""
        return {
            connection.port: connection.command
            for connection in self._redis.connections()
            if connection.is_blocked and connection.port in ports
        }

    def _workers_by_port(self) -> dict[str, psutil.Process]:
        """Return the workers, keyed by the local ports of their TCP connections."""
        ports_by_worker = survey(descendants(self._client_pid), _local_ports)
        return {port: worker for worker, ports in ports_by_worker.items() for port in ports}


def _local_ports(process: psutil.Process) -> list[str]:
    with inspecting(process):
        connections = process.net_connections("tcp")
    return [str(connection.laddr.port) for connection in connections if connection.laddr]


def _cpu_limiters() -> dict[psutil.Process, int]:
    """Return the running `cpulimit` stand-ins, each with the PID that it slows down."""
    limiters = {}
    for process, arguments in survey(run_reaper.all_processes(), psutil.Process.cmdline).items():
        if match := CPU_LIMITER.search(" ".join(arguments)):
            limiters[process] = int(match["pid"])
    return limiters
