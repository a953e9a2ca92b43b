"""Hold Redis' writes, to stop a worker in the middle of a commit.

Redis holds all writes until a worker wants to commit; the worker is stopped, and Redis runs that
one command. If a commit takes more than one command, it is now half done.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import psutil
from redis.exceptions import RedisError

from faultline.grader.sandbox.redis_service import RedisService

#: Commands by which a worker gets an entry, and commands that may write although Redis does not
#: have them in its category "write".
GET_ENTRY = {"xreadgroup", "xautoclaim", "xclaim"}
SCRIPTS = {"exec", "eval", "evalsha", "fcall"}
#: Maximum time to hold writes, or to wait for a moment that is near, seconds; time between looks.
HOLD_SECONDS, POLL_SECONDS = 1.0, 0.005
#: Number of times to hold writes until a worker begins a commit meanwhile.
TRIES = 5
#: Time after which Redis goes on by itself, ms.
MOST_MS = 10_000


@dataclass(frozen=True)
class Stopped:
    """A stopped worker, the port of its connection, and the last command that it sent."""

    worker: psutil.Process
    port: str
    command: str


class Writes:
    """``single_write`` is that of `Outcome`."""

    def __init__(self, redis: RedisService) -> None:
        self._redis = redis
        self.single_write = ""

    @contextmanager
    def hold(self) -> Iterator[dict[str, str]]:
        """Let Redis hold all writes. Yield the last command of each connection, by its port."""
        steps = self._redis.client.pipeline(transaction=False)
        steps.client_pause(MOST_MS, all=False)
        steps.client_list()
        try:
            yield {_port(row): row["cmd"] for row in steps.execute()[1] if "b" not in row["flags"]}
        finally:
            with suppress(RedisError):
                self._redis.client.client_unpause()

    def held(self) -> dict[str, str]:
        """Return the commands that Redis holds, by their connections' ports."""
        rows = self._redis.client.client_list()
        return {_port(row): row["cmd"] for row in rows if "b" in row["flags"]}

    def stop_in_commit(self, client: int, *, later: bool) -> Stopped | None:
        """Stop a worker after a command of its commit. Return None if nobody commits.

        That is the first command; with ``later``, the one after it, which gets the next
        entry if a commit is one step.
        """
        writes = {*self._redis.client.acl_cat("write"), *SCRIPTS} - GET_ENTRY
        for tries_left in reversed(range(TRIES)):
            with self.hold() as before:
                workers = by_port(client)
                until = time.monotonic() + HOLD_SECONDS
                # The others may be in a commit already, and after its last command a kill does no
                # harm.
                counting = {port for port in workers if before.get(port) not in writes}
                while True:
                    held = {port: name for port, name in self.held().items() if port in workers}
                    commits = [port for port in held if held[port] in writes]
                    port = next((port for port in commits if port in counting), "")
                    if port or held.keys() == workers.keys() or time.monotonic() > until:
                        break
                    time.sleep(POLL_SECONDS)
                if not commits:
                    return None
                if port or not tries_left:
                    port = port or commits[0]
                    stopped = Stopped(workers[port], port, held[port].upper())
                    stopped.worker.suspend()
                    self._look_at_command(port)
                    break
            time.sleep(POLL_SECONDS)
        return self.step(stopped) if later else stopped

    def step(self, stopped: Stopped) -> Stopped:
        """Let a stopped worker send its next write, and stop it again."""
        until = time.monotonic() + HOLD_SECONDS
        worker, port = stopped.worker, stopped.port
        with self.hold():
            worker.resume()
            while port not in (held := self.held()) and time.monotonic() < until:
                time.sleep(POLL_SECONDS)
            worker.suspend()
            self._look_at_command(port)
        return Stopped(worker, port, held.get(port, stopped.command).upper())

    def _look_at_command(self, port: str) -> None:
        """Note the command of a connection if it changes counts, outside a transaction."""
        for row in self._redis.client.client_list():
            if _port(row) == port and row["cmd"] in ("zincrby", "zadd") and "x" not in row["flags"]:
                self.single_write = row["cmd"].upper()


def _port(row: dict[str, str]) -> str:
    """Return the port of a connection in CLIENT LIST."""
    return row["addr"].rpartition(":")[2]


def by_port(client: int) -> dict[str, psutil.Process]:
    """Return the child processes of the client, by the local ports that they use."""
    workers = {worker.pid: worker for worker in psutil.Process(client).children(recursive=True)}
    return {
        str(used.laddr.port): workers[used.pid]
        for used in psutil.net_connections("tcp")
        if used.laddr and used.pid in workers
    }
