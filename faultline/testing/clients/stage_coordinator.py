"""Start and stop the loops of a block's clients together. See client_process.py for the stages."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence

from faultline.history.recording import LOG, clock
from faultline.testing.clients.client_faults import ClientFaults
from faultline.testing.clients.client_handle import POLL_SECONDS, START_SECONDS, Client, ClientError
from faultline.testing.clients.client_process import Announcement, Stage


class StageCoordinator:
    """Leads clients through their stages, giving them ``timeout`` seconds to reach each one.

    The clients must inherit the pipes in ``read_ends``, so they are added to ``clients`` after this
    object has been created. The methods raise ClientError if a client fails.
    """

    def __init__(self, clients: Sequence[Client], faults: ClientFaults, timeout: float) -> None:
        self._clients = clients
        self._faults = faults
        self._timeout = timeout

        self.read_ends: dict[Announcement, int] = {}
        self._write_ends: dict[Announcement, int] = {}
        for announcement in Announcement:
            self.read_ends[announcement], self._write_ends[announcement] = os.pipe()

    def close(self) -> None:
        for descriptor in (*self.read_ends.values(), *self._write_ends.values()):
            os.close(descriptor)

    def begin(self) -> None:
        """Start all clients' loops together, and wait for each to complete one iteration."""
        __tracebackhide__ = True
        seconds = max(self._timeout, START_SECONDS)
        if late_clients := self._wait_for(Stage.AT_LOOP, seconds):
            client = late_clients[0]
            client.end_hanging()
            raise ClientError(
                f"Client {client.name} did not start iterating over history.values() within"
                f" {seconds:g} s:\n{client.output()}"
            )

        self._announce(Announcement.GO)
        # A client that is late here may only be slow. If it hangs, `finish` will kill it.
        self._wait_for(Stage.ITERATED_ONCE, self._timeout)

    def finish(self) -> None:
        """Stop the clients' loops, wait for their final reads, and kill any client that hangs."""
        __tracebackhide__ = True
        self._announce(Announcement.STOP)
        self._faults.heal()
        self._wait_or_kill(Stage.LEFT_LOOP)

        self._announce(Announcement.ALL_LEFT)
        self._wait_or_kill(Stage.ENDED)

    def _announce(self, announcement: Announcement) -> None:
        os.write(self._write_ends[announcement], b".")

    def _wait_or_kill(self, stage: Stage) -> None:
        __tracebackhide__ = True
        for client in self._wait_for(stage, self._timeout):
            client.end_hanging()
            message = "client %s hung and was killed after %g s:\n%s"
            LOG.warning(message, client.name, self._timeout, client.output())

    def _wait_for(self, stage: Stage, seconds: float) -> list[Client]:
        """Wait for the clients to reach a stage, and return any that did not reach it in time."""
        __tracebackhide__ = True
        deadline = clock() + seconds
        while True:
            late_clients = [client for client in self._clients if client.stage() < stage]
            for client in self._clients:
                if failure := client.failure():
                    raise ClientError(failure)

            # A client that has paused itself is not hanging, so allow for its pause.
            if not late_clients or clock() > deadline + self._faults.longest_pause:
                return late_clients
            time.sleep(POLL_SECONDS)
