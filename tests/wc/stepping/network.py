"""The network between stepped processes and the Redis servers."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import pytest
import redis
from redis.client import Pipeline

from faultline.course.grader.sandbox.search.simulation.scheduler import Task
from tests.wc.stepping.scheduler import Process, redirect


class Network:
    """A simulated network in which the test can cut links and drop replies.

    ``hosts`` maps each Redis port to the name of its host.
    """

    def __init__(self, hosts: Mapping[int, str]) -> None:
        self._hosts = hosts
        self.reset()

    def reset(self) -> None:
        self._cut: set[tuple[str, str]] = set()
        self._losing: dict[Process, str | None] = {}
        self._pools: set[redis.ConnectionPool] = set()
        #: Every round trip that reached a server, as (process, server, commands and functions).
        self.log: list[tuple[str, str, list[str]]] = []

    def cut(self, sources: Iterable[str], servers: Iterable[str]) -> None:
        """Drop requests from these hosts to these servers. Callers wait until they time out."""
        self._cut |= {(source, server) for server in servers for source in sources}

    def partition(self, *hosts: str) -> None:
        """Cut these hosts off from all the others, in both directions."""
        others = set(self._hosts.values()) - set(hosts)
        self.cut(hosts, others)
        self.cut(others, hosts)

    def heal(self) -> None:
        """Restore all links. Requests that have not timed out yet are then delivered."""
        self._cut.clear()
        self._losing.clear()

    def lose_reply(self, process: Process, command: str | None = None) -> None:
        """Drop the reply to the process's next round trip, after Redis has carried it out.

        ``command`` selects the next call of a particular command or function, such as wc_commit.
        """
        self._losing[process] = command

    def install(self, patch: pytest.MonkeyPatch) -> None:
        redirect(patch, redis.Redis, "execute_command", self._command)
        redirect(patch, Pipeline, "execute", self._pipeline)

    def _command(self, task: Task, send: Any, client: Any, *args: Any, **options: Any) -> Any:
        block = 0.0
        if args[:2] == ("XREAD", b"BLOCK"):  # with a frozen clock, Redis would block forever
            block, args = int(args[2]) / 1000, ("XREAD", *args[3:])
        reply = self._round_trip(task, client, [args], lambda: send(client, *args, **options))
        if block and not reply:
            task.wait(block)
        return reply

    def _pipeline(self, task: Task, send: Any, pipeline: Any, *args: Any, **options: Any) -> Any:
        commands = [words for words, _ in pipeline.command_stack]
        return self._round_trip(task, pipeline, commands, lambda: send(pipeline, *args, **options))

    def _round_trip(
        self, task: Task, client: Any, commands: list[Sequence[Any]], send: Callable[[], Any]
    ) -> Any:
        process, pool = task.process, client.connection_pool
        server = self._hosts[pool.connection_kwargs["port"]]
        timeout = pool.connection_kwargs["socket_timeout"]
        if pool not in self._pools:
            self._pools.add(pool)
            process.resources.callback(pool.disconnect)
        process.before_round_trip()
        if task.wait(timeout, lambda: (process.host, server) not in self._cut):
            names = [words[1] if words[0].startswith("FCALL") else words[0] for words in commands]
            self.log.append((process.name, server, names))
            reply = send()
            if self._losing.get(process, "") not in (None, *names):
                return reply
            del self._losing[process]
            task.wait(timeout)
        raise redis.TimeoutError(f"Timeout reading from {server}")
