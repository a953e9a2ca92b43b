"""A driver thread that takes periodic checkpoints when durability is set to `checkpoint`.

Redis schedules its own checkpoints when no driver is running. The driver normally does this
instead, because Redis reports only the most recent checkpoint, with times rounded to whole seconds.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from wc.backends.backend_types import Unavailable
from wc.backends.modes import own_server
from wc.backends.redis import background_save
from wc.core.config import Config
from wc.core.flow import host_speed, pacing
from wc.replication import checkpoints

log = logging.getLogger(__name__)

#: How many times per checkpoint interval to poll Redis for changes.
POLLS_PER_INTERVAL = 10
#: How long a checkpoint can be postponed while the driver is publishing. A checkpoint taken during
#: publishing is much slower, and most of what it saves is replaced moments later.
PUBLISHING_SECONDS = 60.0
#: The fraction of time to spend on checkpoints when they are scheduled by cost. It is reduced in
#: large clusters, where replicas may share a machine and can restore each other's data.
TIME_FRACTION = 0.03
#: The estimated time to save one byte, used until a checkpoint of at least MEASURED_BYTES has been
#: timed. Smaller checkpoints are dominated by fixed costs.
BYTE_SECONDS, MEASURED_BYTES = 5e-9, 32 << 20


class CheckpointLoop(threading.Thread):
    """Takes a checkpoint once Redis has had unsaved changes for ``checkpoint_seconds``.

    The checkpoint is postponed while the driver is publishing counts. If ``checkpoint_by_cost`` is
    set, checkpoints are also spaced out so that they take up at most TIME_FRACTION of the time,
    and very slow hosts wait longer than ``checkpoint_seconds``.
    """

    def __init__(
        self, config: Config, stop: threading.Event, is_publishing: Callable[[], bool]
    ) -> None:
        super().__init__(name="checkpoints", daemon=True)
        self._config, self._stop_event = config, stop
        self._is_publishing = is_publishing
        self._byte_seconds = BYTE_SECONDS
        # Use a separate client so that checkpoint errors are not attributed to a job.
        self._server = own_server(config, "driver")

    def run(self) -> None:
        seconds = self._config.checkpoint_seconds
        if self._config.checkpoint_by_cost:
            seconds = host_speed.scaled(seconds)
        changed: float | None = None  # when the first unsaved change was noticed
        while not self._stop_event.wait(seconds / POLLS_PER_INTERVAL):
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
                if pacing.interval(cost / TIME_FRACTION, len(self._config.replicas)) <= (
                    now - changed
                ):
                    changed = now  # later changes may not make it into this checkpoint
                    self._take(memory)
        self._server.close()

    def _take(self, memory: int) -> None:
        checkpoint = checkpoints.take(self._server, self._config)
        if checkpoint.error:
            log.warning("checkpoint failed: %s", checkpoint.error)
        elif memory >= MEASURED_BYTES:
            # Factor out the speed of this host, because pacing.interval accounts for it.
            self._byte_seconds = checkpoint.milliseconds / 1000 / memory / host_speed.slowdown()
