"""Wait for the event of a step, so that its fault can follow at once."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from contextlib import closing, suppress
from queue import Empty, SimpleQueue

from faultline.history.circumstances import host_of
from faultline.history.operation import OK, read
from faultline.history.recording import History, clock
from faultline.testing.chaos.scenario import ON_LOG, Event, Step
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.waiting import attempts
from provision.agent.log_watch import POLL_SECONDS, WatchLogs
from provision.agent.programs.supervisord import short_name
from provision.agent.protocol import Greet
from provision.connect import agent
from provision.connect.agent_pool import AgentPool
from provision.connect.factory import connect_from_outside
from provision.host.layout import program_names
from provision.inventory.schema import Host, Inventory

#: How often a step that waits for a log line looks whether the run has been stopped.
STOP_SECONDS = 0.1


class Events:
    """Waits for lines in the programs' logs, and for operations in the load's ``requests``.

    The logs are watched by agents of their own, which run until `close` is called. A host's usual
    agent would otherwise have to start another process for the fault, which takes too long.
    """

    def __init__(self, inventory: Inventory, requests: History, steps: Sequence[Step]) -> None:
        self._inventory = inventory
        self._requests = requests
        self._agents = AgentPool()
        if any(step.event and step.event.option == ON_LOG for step in steps):
            self._start_agents()

    def _start_agents(self) -> None:
        for host in self._inventory.hosts:
            with suppress(CommandError), connect_from_outside(self._inventory, host) as connector:
                agent.start(connector, self._inventory.folder(host), self._agents)

    def close(self) -> None:
        self._agents.close()

    def source_of(self, event: Event, since: float, stop: threading.Event) -> str | None:
        """Wait for an event after a time of `clock`, and return the host on which it happened.

        Return None if it does not happen in time, or if ``stop`` is set.
        """
        if event.option == ON_LOG:
            return self._await_log_line(event, since, stop)
        return self._await_acknowledgment(event, stop)

    def _await_acknowledgment(self, event: Event, stop: threading.Event) -> str | None:
        new_lines = self._requests._journal.follow()
        for _ in attempts(event.seconds, POLL_SECONDS):
            for operation in read("\n".join(new_lines())):
                name = operation.method or operation.kind
                if operation.result == OK and name == event.text:
                    return host_of(operation.process.partition("/")[0])
            if stop.is_set():
                break
        return None

    def _await_log_line(self, event: Event, since: float, stop: threading.Event) -> str | None:
        sources = SimpleQueue[str]()
        is_over = threading.Event()
        for host in self._inventory.hosts:
            arguments = (host, event.text, since, sources, is_over)
            threading.Thread(target=self._watch, args=arguments, daemon=True).start()

        try:
            for _ in attempts(event.seconds, every=0):
                with suppress(Empty):
                    return sources.get(timeout=STOP_SECONDS)
                if stop.is_set():
                    break
            return None
        finally:
            is_over.set()

    def _watch(
        self,
        host: Host,
        pattern: str,
        since: float,
        sources: SimpleQueue[str],
        is_over: threading.Event,
    ) -> None:
        """Add a host to ``sources`` as soon as one of its programs logs a matching line."""
        programs = [short_name(name) for name in program_names(self._inventory, host)]
        folder = self._inventory.folder(host)
        # The rules report a host that cannot be reached.
        with suppress(CommandError), connect_from_outside(self._inventory, host) as connector:
            agent.call(connector, folder, Greet(), pool=self._agents)  # it may still be starting
            request = WatchLogs(programs=programs, pattern=pattern, seconds_ago=clock() - since)
            with closing(agent.follow(connector, folder, request, pool=self._agents)) as reports:
                for has_matched in reports:
                    if has_matched:
                        sources.put(host.name)
                    if has_matched or is_over.is_set():
                        return
