"""Start and stop the clients' loops together. See process.py for the stages."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence

from faultline.history.recording import LOG, clock
from faultline.tasks.command import Error
from faultline.testing.clients.faults import ClientFaults
from faultline.testing.clients.handle import ENDED, POLL_SECONDS, Client
from faultline.testing.clients.process import ALL_LEFT, AT_LOOP, GO, LEFT_LOOP, ONE_ROUND, STOP

#: The minimum time that clients are given to reach their loops.
START_SECONDS = 60.0


class ClientError(Error):
    """Raised when a client fails. The message includes the client's traceback."""


class Stages:
    """Leads clients through their stages. Methods raise ClientError if a client fails."""

    def __init__(self, clients: Sequence[Client], faults: ClientFaults, timeout: float) -> None:
        self._clients, self._faults, self._timeout = clients, faults, timeout
        self.readers: dict[int, int] = {}
        self._writers: dict[int, int] = {}
        for stage in (GO, STOP, ALL_LEFT):
            self.readers[stage], self._writers[stage] = os.pipe()

    def close(self) -> None:
        for descriptor in (*self.readers.values(), *self._writers.values()):
            os.close(descriptor)

    def begin(self) -> None:
        """Start all clients' loops together, and wait for each to complete one iteration."""
        __tracebackhide__ = True
        seconds = max(self._timeout, START_SECONDS)
        for client in self._wait_for(AT_LOOP, seconds):
            client.end_hanging()
            raise ClientError(
                f"Client {client.name} did not start iterating over history.values() within"
                f" {seconds:g} s:\n{client.output()}"
            )
        os.write(self._writers[GO], b".")
        self._wait_for(ONE_ROUND, self._timeout)

    def finish(self) -> None:
        """Stop the clients' loops, wait for their final reads, and kill any client that hangs."""
        __tracebackhide__ = True
        os.write(self._writers[STOP], b".")
        self._faults.heal()
        self._wait_or_kill(LEFT_LOOP)
        os.write(self._writers[ALL_LEFT], b".")
        self._wait_or_kill(ENDED)

    def _wait_or_kill(self, stage: int) -> None:
        __tracebackhide__ = True
        for client in self._wait_for(stage, self._timeout):
            client.end_hanging()
            message = "client %s hung and was killed after %g s:\n%s"
            LOG.warning(message, client.name, self._timeout, client.output())

    def _wait_for(self, stage: int, seconds: float) -> list[Client]:
        """Wait for the clients to reach a stage, and return any that did not reach it in time."""
        __tracebackhide__ = True
        deadline = clock() + seconds
        while True:
            late = [client for client in self._clients if client.stage() < stage]
            for failure in filter(None, map(Client.failure, self._clients)):
                raise ClientError(failure)
            if not late or clock() > deadline + self._faults.longest_pause:
                return late
            time.sleep(POLL_SECONDS)
