"""Periodic checkpoints: a thread of the driver, if durability is `checkpoint`.

Redis can start checkpoints by itself, and does so while no driver runs. But it reports only the
last one, in whole seconds.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from wc.backends.api import Unavailable
from wc.backends.modes import own_server
from wc.backends.redis import background_save
from wc.core.config import Config
from wc.core.flow import pacing
from wc.replication import checkpoints

log = logging.getLogger(__name__)

#: Number of times that Redis is asked for changes until a checkpoint is due.
LOOKS = 10
#: Maximum delay in seconds while a driver publishes: a checkpoint then takes far longer, and most
#: of what it saves is replaced a moment later.
PUBLISHING_SECONDS = 60.0
#: Share of the time for checkpoints that are spaced by their cost. It is less with many replicas,
#: which may share a machine, and replace each other's losses.
SHARE = 0.03
#: The assumed seconds to save a byte of Redis' memory, until a checkpoint of at least
#: MEASURED_BYTES has shown them. The time of a smaller one hardly depends on its size.
BYTE_SECONDS, MEASURED_BYTES = 5e-9, 32 << 20


class CheckpointLoop(threading.Thread):
    """Takes a checkpoint ``checkpoint_seconds`` after the first unsaved change, and later if the
    driver ``is_publishing`` then. With ``checkpoint_by_cost`` it also waits until the checkpoint
    will take no more than its SHARE of the time."""

    def __init__(
        self, config: Config, stop: threading.Event, is_publishing: Callable[[], bool]
    ) -> None:
        super().__init__(name="checkpoints", daemon=True)
        self._config, self._stop_event = config, stop
        self._is_publishing = is_publishing
        self._byte_seconds = BYTE_SECONDS
        # A client of its own, so that its errors are not reported as a job's.
        self._server = own_server(config, "driver")

    def run(self) -> None:
        seconds = self._config.checkpoint_seconds
        changed: float | None = None  # when the first unsaved change was noticed
        while not self._stop_event.wait(seconds / LOOKS):
            now = time.monotonic()
            with suppress(Unavailable):
                if not background_save.unsaved_changes(self._server.client):
                    changed = None
                    continue
                changed = changed or now
                wait = seconds + (PUBLISHING_SECONDS if self._is_publishing() else 0.0)
                if now < changed + wait:
                    continue
                memory = self._server.server()["used_memory"]
                cost = memory * self._byte_seconds if self._config.checkpoint_by_cost else 0.0
                if pacing.interval(cost / SHARE, len(self._config.replicas)) <= (now - changed):
                    changed = now  # the checkpoint may lack what changes from now on
                    self._take(memory)
        self._server.close()

    def _take(self, memory: int) -> None:
        checkpoint = checkpoints.take(self._server, self._config)
        if checkpoint.error:
            log.warning("checkpoint failed: %s", checkpoint.error)
        elif memory >= MEASURED_BYTES:
            self._byte_seconds = checkpoint.milliseconds / 1000 / memory
