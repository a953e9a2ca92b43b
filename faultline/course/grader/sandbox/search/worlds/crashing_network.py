"""How lab 4's server looks to a submission: it takes time to save, and to come back."""

from __future__ import annotations

import errno
import math

from redis import Connection

from faultline.course.grader.sandbox.search.simulation.clock import Clock
from faultline.course.grader.sandbox.search.simulation.redis_protocol import Command
from faultline.course.grader.sandbox.search.simulation.servers import Server
from faultline.course.grader.sandbox.search.simulation.simulated_processes import (
    Process,
    Unsearchable,
)
from faultline.course.grader.sandbox.search.simulation.simulated_sockets import Request
from faultline.course.grader.sandbox.search.worlds.crashing_server import (
    BackgroundSave,
    CrashingServer,
)
from faultline.course.grader.sandbox.search.worlds.simulated_network import Delivery, Network
from faultline.course.grader.sandbox.search.worlds.world_events import (
    BackgroundSaveEnded,
    Loss,
    Observer,
)

#: How long BGSAVE takes. LASTSAVE counts whole seconds, and must change when the save ends.
SAVE_SECONDS = 1.1
#: How long the server keeps loading after an outage. This starts with the first command, so that
#: some process is sure to see it.
LOADING_SECONDS = 0.2
#: The commands that can start a child process.
BACKGROUND_COMMANDS = {b"BGSAVE", b"BGREWRITEAOF", b"CONFIG"}


class CrashingNetwork(Network):
    """The network of a single host, whose server can crash."""

    def __init__(self, server: CrashingServer, clock: Clock, observer: Observer) -> None:
        super().__init__({server.host: server})
        self._server = server
        self._clock = clock
        self._report = observer
        self._saves_slowly = True
        self._down_until = 0.0
        self._loading_until = 0.0

    def crash(self, downtime_seconds: float) -> None:
        self._server.crash()
        self._down_until = self._clock.monotonic() + downtime_seconds
        self._loading_until = math.inf if downtime_seconds else 0.0

    def is_up(self) -> bool:
        return self._clock.monotonic() >= self._down_until

    def save_instantly_from_now_on(self) -> None:
        """Keep regular background saves from starving a process that retries at the same rate."""
        self._saves_slowly = False

    def end_due_save(self) -> None:
        """Complete the background save if its time has come."""
        save = self._server.background_save
        if save and self._clock.monotonic() >= save.ends_at:
            self._server.finish_background_work()
            self._report(BackgroundSaveEnded(self._server.host))

    def _accepting_server(self, process: Process, connection: Connection) -> Server:
        if not self.is_up():
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        return super()._accepting_server(process, connection)

    def deliver(self, process: Process, request: Request, loss: Loss | None) -> Delivery:
        self.end_due_save()
        if not loss and not request.link.is_broken() and self._is_loading():
            return Delivery.of_error(b"LOADING Redis is loading the dataset in memory")
        if not any(command[0] in BACKGROUND_COMMANDS for command in request.commands):
            return super().deliver(process, request, loss)

        if any(_turns_on_automatic_saves(command) for command in request.commands):
            raise Unsearchable("has Redis save automatically. Call SAVE or BGSAVE instead")
        return self._deliver_background_command(process, request, loss)

    def _is_loading(self) -> bool:
        now = self._clock.monotonic()
        self._loading_until = min(self._loading_until, now + LOADING_SECONDS)
        return now < self._loading_until

    def _deliver_background_command(
        self, process: Process, request: Request, loss: Loss | None
    ) -> Delivery:
        server = self._server
        checkpoint = server.last_checkpoint()
        saves_before = server.saves_started()
        delivery = super().deliver(process, request, loss)

        if b"Background saving scheduled" in delivery.raw_reply:  # as it is in a transaction
            server.finish_background_work(min_saves_started=saves_before + 1)
        elif b"Background saving started" in delivery.raw_reply and self._saves_slowly:
            ends_at = self._clock.monotonic() + SAVE_SECONDS
            server.background_save = BackgroundSave(ends_at, checkpoint)
        elif not server.background_save:
            server.finish_background_work()  # an instant save, or an append-only file
        return delivery


def _turns_on_automatic_saves(command: Command) -> bool:
    words = [word.upper() for word in command]
    if words[:2] != [b"CONFIG", b"SET"]:
        return False

    parameters = dict(zip(words[2::2], words[3::2], strict=False))
    return bool(parameters.get(b"SAVE"))
