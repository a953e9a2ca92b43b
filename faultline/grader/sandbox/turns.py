"""Catch a worker that has read a file from the stream but has not committed it.

Redis cannot tell us which process holds an entry. Workers may share a consumer name or read inside
a Lua function, and an XREADGROUP may return nothing. We therefore suspend all workers and let them
take turns, one write at a time. An entry that is read during a turn belongs to that turn's worker.
"""

from __future__ import annotations

import time
from contextlib import suppress

import psutil

from faultline.grader.sandbox.activity import cpu_limiters
from faultline.grader.sandbox.redis_service import RedisService
from faultline.grader.sandbox.writes import (
    GET_ENTRY,
    POLL_SECONDS,
    SCRIPTS,
    Stopped,
    Writes,
    by_port,
    resume,
    suspend,
)

#: The longest time for one worker's turn, and for all turns together.
TURN_SECONDS, TOTAL_SECONDS = 0.02, 3.0


class Turns:
    """Runs the workers one at a time, to find out which of them receives a stream entry."""

    def __init__(self, redis: RedisService, writes: Writes) -> None:
        self._redis, self._writes = redis, writes
        self._last_write: dict[psutil.Process, str] = {}

    def stop_with_entry(self, client: int, skip: psutil.Process | None = None) -> Stopped | None:
        """Suspend a worker that has just read an entry, or return None if no worker reads one.

        ``skip`` is a suspended worker that must stay suspended.
        """
        workers: set[psutil.Process] = set()
        limiters: dict[psutil.Process, int] = {}
        until = time.monotonic() + TOTAL_SECONDS
        try:
            with self._writes.hold():
                limiters = cpu_limiters()  # these would resume their workers out of turn
                children = _children(client)
                workers = children - limiters.keys() - {skip}
                suspend([*limiters, *workers])
            while time.monotonic() < until and (ports := by_port(client)):
                for worker in workers:
                    with suppress(psutil.NoSuchProcess):
                        found = self._turn(
                            worker, {port for port in ports if ports[port] == worker}
                        )
                        if not found or worker.pid in limiters.values():
                            continue
                        if _children(client) - children:
                            return None  # a worker that started later may have read the entry
                        workers.remove(worker)
                        return found
            return None
        finally:
            resume([*workers, *limiters])

    def _turn(self, worker: psutil.Process, ports: set[str]) -> Stopped | None:
        """Let a suspended worker send one write. Return the worker if it received an entry."""
        with self._writes.hold():
            before = self._redis.entries()
            worker.resume()
            until = time.monotonic() + TURN_SECONDS
            while not ports & (held := self._writes.held()).keys() and time.monotonic() < until:
                time.sleep(POLL_SECONDS)
            suspend([worker])
        if not (port := min(ports & held.keys(), default="")):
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


def _children(client: int) -> set[psutil.Process]:
    return set(psutil.Process(client).children(recursive=True))
