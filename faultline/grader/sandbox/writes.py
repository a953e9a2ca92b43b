"""Pause writes in Redis to catch a worker in the middle of a commit.

We pause all writes and wait for a worker to start a commit. We then suspend that worker and let
Redis run the blocked command. If the commit needs more than one command, it is left half done.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import psutil
from redis.exceptions import RedisError

from faultline.grader.sandbox.redis_service import RedisService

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


@dataclass(frozen=True)
class Stopped:
    """A stopped worker, the port of its connection, and the last command that it sent."""

    worker: psutil.Process
    port: str
    command: str


class Writes:
    """Delays the workers' writes to Redis, so that a commit can be interrupted.

    See `Outcome` for the meaning of ``single_write``.
    """

    def __init__(self, redis: RedisService) -> None:
        self._redis = redis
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

    def held(self) -> dict[str, str]:
        """Return the blocked commands, keyed by client port."""
        rows = self._redis.client.client_list()
        return {_port(row): row["cmd"] for row in rows if "b" in row["flags"]}

    def stop_in_commit(self, client: int) -> Stopped | None:
        """Suspend a worker just after it sends the first Redis command of a commit.

        Return None if no worker is committing.
        """
        writes = commit_commands(self._redis)
        paused: list[psutil.Process] = []
        try:
            for tries_left in reversed(range(TRIES)):
                with self.hold() as before:
                    resume(paused)
                    paused = []
                    workers = by_port(client)
                    until = time.monotonic() + HOLD_SECONDS
                    # Prefer workers that have not started committing. Any other worker might be on
                    # the last command of its commit, where a kill would be harmless.
                    counting = {port for port in workers if before.get(port) not in writes}
                    while True:
                        held = {port: name for port, name in self.held().items() if port in workers}
                        commits = [port for port in held if held[port] in writes]
                        port = next((port for port in commits if port in counting), "")
                        if port or held.keys() == workers.keys() or time.monotonic() > until:
                            break
                        time.sleep(POLL_SECONDS)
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
        until = time.monotonic() + HOLD_SECONDS
        worker, port = stopped.worker, stopped.port
        with self.hold():
            worker.resume()
            while port not in (held := self.held()) and time.monotonic() < until:
                time.sleep(POLL_SECONDS)
            worker.suspend()
            self._record_command(port)
        return Stopped(worker, port, held[port].upper()) if port in held else None

    def _record_command(self, port: str) -> None:
        """Record a client's last command if it changed the counts outside a transaction."""
        for row in self._redis.client.client_list():
            if _port(row) == port and row["cmd"] in ("zincrby", "zadd") and "x" not in row["flags"]:
                self.single_write = row["cmd"].upper()


def commit_commands(redis: RedisService) -> set[str]:
    """Return the lowercase names of the commands that can store counts."""
    return {*redis.client.acl_cat("write"), *SCRIPTS} - GET_ENTRY


def suspend(workers: Iterable[psutil.Process]) -> None:
    for worker in workers:
        with suppress(psutil.NoSuchProcess):
            worker.suspend()


def resume(workers: Iterable[psutil.Process]) -> None:
    for worker in workers:
        with suppress(psutil.NoSuchProcess):
            worker.resume()


def _port(row: dict[str, str]) -> str:
    """Return the port of a connection in CLIENT LIST."""
    return row["addr"].rpartition(":")[2]


def by_port(client: int) -> dict[str, psutil.Process]:
    """Return the client's child processes, keyed by the local ports of their TCP connections."""
    workers = {worker.pid: worker for worker in psutil.Process(client).children(recursive=True)}
    return {
        str(used.laddr.port): workers[used.pid]
        for used in psutil.net_connections("tcp")
        if used.laddr and used.pid in workers
    }
