"""Pause writes in Redis to catch a worker in the middle of a commit, or with an uncommitted file.

To interrupt a commit, we pause all writes and wait for a worker to start one. We then suspend that
worker and let Redis run the blocked command. If the commit needs more than one command, it is left
half done.

Redis cannot tell us which process holds an entry. Workers may share a consumer name or read inside
a Lua function, and an XREADGROUP may return nothing. We therefore suspend all workers and let them
take turns, one write at a time. An entry that is read during a turn belongs to that turn's worker.
"""

from __future__ import annotations

import re
import time
from collections.abc import Container, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import psutil
from redis.exceptions import RedisError

from faultline.course.grader.sandbox.redis_service import RedisService
from faultline.course.grader.sandbox.user_processes import descendants, resume, survey, suspend
from faultline_common.waiting import attempts, wait_until

#: The commands that fetch a stream entry, and the commands that can write even though they are not
#: in the "write" ACL category.
GET_ENTRY = {"xreadgroup", "xautoclaim", "xclaim"}
SCRIPTS = {"exec", "eval", "evalsha", "fcall"}
#: The longest time to pause writes or wait for a fault to become due, and the polling interval.
HOLD_SECONDS, POLL_SECONDS = 1.0, 0.005
#: How many times to pause writes while trying to catch the start of a commit.
TRIES = 5
#: Redis resumes writes automatically after this many milliseconds.
MAX_PAUSE_MS = 10_000
#: The longest time for one worker's turn, and for all turns together.
TURN_SECONDS, TOTAL_SECONDS = 0.02, 3.0


@dataclass(frozen=True)
class Stopped:
    """A stopped worker, the port of its connection, and the last command that it sent."""

    worker: psutil.Process
    port: str
    command: str


class Writes:
    """Delays the workers' writes to Redis, so that a worker can be stopped at a chosen point.

    See `Outcome` for the meaning of ``single_write``.
    """

    def __init__(self, redis: RedisService) -> None:
        self._redis = redis
        self._last_write: dict[psutil.Process, str] = {}
        self.single_write = ""

    @contextmanager
    def hold(self) -> Iterator[dict[str, str]]:
        """Pause all writes in Redis for the duration of a `with` block.

        Yield a dict that maps each client's port to the last command it sent. Clients that are
        already blocked are left out.
        """
        steps = self._redis.client.pipeline(transaction=False)
        steps.client_pause(MAX_PAUSE_MS, all=False)
        steps.client_list()
        try:
            yield {_port(row): row["cmd"] for row in steps.execute()[1] if "b" not in row["flags"]}
        finally:
            with suppress(RedisError):
                self._redis.client.client_unpause()

    def _held(self, ports: Container[str]) -> dict[str, str]:
        """Return the blocked commands of the clients on the given ports, keyed by port."""
        rows = [row for row in self._redis.client.client_list() if _port(row) in ports]
        return {_port(row): row["cmd"] for row in rows if "b" in row["flags"]}

    def stop_in_commit(self, client: int) -> Stopped | None:
        """Suspend a worker just after it sends the first Redis command of a commit.

        Return None if no worker is committing.
        """
        # These commands can store counts.
        writes = {*self._redis.client.acl_cat("write"), *SCRIPTS} - GET_ENTRY
        paused: list[psutil.Process] = []
        try:
            for tries_left in reversed(range(TRIES)):
                with self.hold() as before:
                    resume(paused)
                    paused = []
                    workers = _by_port(client)
                    # Prefer workers that have not started committing. Any other worker might be on
                    # the last command of its commit, where a kill would be harmless.
                    counting = {port for port in workers if before.get(port) not in writes}
                    for _ in attempts(HOLD_SECONDS, POLL_SECONDS):
                        held = self._held(workers)
                        commits = [port for port in held if held[port] in writes]
                        port = next((port for port in commits if port in counting), "")
                        if port or held.keys() == workers.keys():
                            break
                    if not held:
                        break
                    if port or (commits and not tries_left):
                        port = port or commits[0]
                        workers[port].suspend()
                        self._record_command(port)
                        return Stopped(workers[port], port, held[port].upper())
                    # Allow each worker only one write per try. Otherwise, the next commit could
                    # start between two tries, and we would miss its first command again.
                    paused = [workers[port] for port in held]
                    suspend(paused)
                time.sleep(POLL_SECONDS)
            return None
        finally:
            resume(paused)

    def step(self, stopped: Stopped) -> Stopped | None:
        """Let a stopped worker send its next write, and stop it again.

        Return None if it sends nothing within HOLD_SECONDS.
        """
        worker, port = stopped.worker, stopped.port
        with self.hold():
            worker.resume()
            held = wait_until(lambda: self._held([port]), HOLD_SECONDS, POLL_SECONDS)
            worker.suspend()
            self._record_command(port)
        return Stopped(worker, port, held[port].upper()) if held else None

    def stop_with_entry(self, client: int, skip: psutil.Process | None = None) -> Stopped | None:
        """Suspend a worker that has just read an entry, or return None if no worker reads one.

        ``skip`` is a suspended worker that must stay suspended.
        """
        workers: set[psutil.Process] = set()
        limiters: dict[psutil.Process, int] = {}
        until = time.monotonic() + TOTAL_SECONDS
        try:
            with self.hold():
                limiters = _cpu_limiters()  # these would resume their workers out of turn
                children = descendants(client)
                workers = children - limiters.keys() - {skip}
                suspend([*limiters, *workers])
            while time.monotonic() < until and (ports := _by_port(client)):
                for worker in workers:
                    with suppress(psutil.NoSuchProcess):
                        own = {port for port in ports if ports[port] == worker}
                        found = self._turn(worker, own)
                        if not found or worker.pid in limiters.values():
                            continue
                        if descendants(client) - children:
                            return None  # a worker that started later may have read the entry
                        workers.remove(worker)
                        return found
            return None
        finally:
            resume([*workers, *limiters])

    def _turn(self, worker: psutil.Process, ports: set[str]) -> Stopped | None:
        """Let a suspended worker send one write. Return the worker if it received an entry."""
        with self.hold():
            before = self._redis.entries()
            worker.resume()
            held = wait_until(lambda: self._held(ports), TURN_SECONDS, POLL_SECONDS)
            suspend([worker])
        if not (port := min(held, default="")):
            return None
        command = held[port]
        repeats = self._last_write.get(worker) == command and command not in GET_ENTRY | SCRIPTS
        self._last_write[worker] = command
        if repeats:  # a worker that sends one command per word would need thousands of turns
            worker.resume()
            time.sleep(TURN_SECONDS)
            suspend([worker])
        after = self._redis.entries()
        has_committed = repeats and after.pending < before.pending
        if after.unread < before.unread and not has_committed:
            return Stopped(worker, port, command.upper())
        return None

    def _record_command(self, port: str) -> None:
        """Record a client's last command if it changed the counts outside a transaction."""
        for row in self._redis.client.client_list():
            if _port(row) == port and row["cmd"] in ("zincrby", "zadd") and "x" not in row["flags"]:
                self.single_write = row["cmd"].upper()


def _port(row: dict[str, str]) -> str:
    """Return the port of a connection in CLIENT LIST."""
    return row["addr"].rpartition(":")[2]


def _by_port(client: int) -> dict[str, psutil.Process]:
    """Return the client's child processes, keyed by the local ports of their TCP connections."""
    workers = {worker.pid: worker for worker in descendants(client)}
    return {
        str(used.laddr.port): workers[used.pid]
        for used in psutil.net_connections("tcp")
        if used.laddr and used.pid in workers
    }


def _cpu_limiters() -> dict[psutil.Process, int]:
    """Return the running `cpulimit` stand-ins, each with the PID that it slows down."""
    found = {}
    for process, words in survey(psutil.process_iter(), psutil.Process.cmdline).items():
        if target := re.search(r"/cpulimit .*-p(?:id)?[ =]?(\d+)", " ".join(words)):
            found[process] = int(target[1])
    return found
