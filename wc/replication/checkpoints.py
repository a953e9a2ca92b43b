"""Take checkpoints of a host's Redis server and log them to a file in the jobs directory.

When durability is set to `checkpoint`, the driver takes them periodically. Redis schedules its own
checkpoints when no driver is running. The driver normally does this instead, because Redis reports
only the most recent checkpoint, with times rounded to whole seconds.

The log lists recent checkpoints, including failed ones. It is kept outside Redis because each entry
would otherwise trigger another checkpoint, and rolling back would erase the newer entries.
"""

from __future__ import annotations

import logging
import re
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec

from faultline_common import host_speed
from faultline_common.files import atomic_file
from faultline_common.files.file_locks import locked
from wc.backends.modes import own_server
from wc.backends.redis import background_save
from wc.backends.redis.replica import Replica
from wc.errors import Unavailable
from wc.host import pacing
from wc.host.config import Config
from wc.protocol.decoding import decodable
from wc.protocol.replies import CheckpointFacts

log = logging.getLogger(__name__)

NAME = ".checkpoints.json"
#: How many checkpoints to keep (an hour's worth by default), and how many ``history`` returns.
KEPT, SHOWN = 360, 20
#: How far file timestamps can lag behind the system clock, in seconds.
TICK_SECONDS = 0.02
#: Captures the role (C for the saving child, M for the server) and message of a Redis log warning.
#: Failed TLS handshakes are skipped, because they have nothing to do with saving.
WARNING = re.compile(r"^\d+:([CM]) .{20,30} # (?!Error accepting a client)(.+)$", re.MULTILINE)
#: What Redis logs when it is told to stop. That cuts a checkpoint short, but is not a failure.
SHUTDOWN = "User requested shutdown..."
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


@decodable
class Checkpoint(msgspec.Struct, frozen=True):
    """The result of one checkpoint."""

    at: float  # the start time, as a Unix timestamp
    milliseconds: float
    fork_milliseconds: float  # how long Redis was blocked while forking
    bytes: int  # the file's size, or 0 if unknown
    error: str = ""  # empty unless the checkpoint failed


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
                memory = self._server.server().used_memory
                cost = memory * self._byte_seconds if self._config.checkpoint_by_cost else 0.0
                spacing = pacing.interval(cost / TIME_FRACTION, len(self._config.replicas))
                if spacing <= now - changed:
                    changed = now  # later changes may not make it into this checkpoint
                    self._take(memory)
        self._server.close()

    def _take(self, memory: int) -> None:
        checkpoint = take(self._server, self._config)
        if checkpoint.error == SHUTDOWN:
            log.info("checkpoint skipped because Redis is shutting down")
        elif checkpoint.error:
            log.warning("checkpoint failed: %s", checkpoint.error)
        elif memory >= MEASURED_BYTES:
            # Factor out the speed of this host, because pacing.interval accounts for it.
            self._byte_seconds = checkpoint.milliseconds / 1000 / memory / host_speed.slowdown()


def take(server: Replica, config: Config) -> Checkpoint:
    """Take a checkpoint of this host's Redis, and log and return the result even if it fails."""
    redis_log = config.data and config.data / "log" / "redis.log"
    begun, log_size = time.time(), _size(redis_log)
    try:
        saved = background_save.save(server.client)
    except Unavailable as error:
        reason = _warning(redis_log, log_size) or error.reason
        checkpoint = Checkpoint(begun, _milliseconds(time.time() - begun), 0.0, 0, reason)
    else:
        fork = _milliseconds(saved.fork_seconds)
        if saved.saved:
            seconds, size = _file(config, saved)
            checkpoint = Checkpoint(saved.at, _milliseconds(seconds), fork, size)
        else:
            reason = _warning(redis_log, log_size) or "See the Redis log for details."
            checkpoint = Checkpoint(saved.at, _milliseconds(saved.seconds), fork, 0, reason)
    # A full disk only costs us the log entry. The slash stops `locked` from creating a file.
    with suppress(OSError), locked(f"{config.jobs}/"):
        record = _latest([*_read(config.jobs), checkpoint], KEPT)
        atomic_file.write(config.jobs / NAME, msgspec.json.encode(record), durable=False)
    return checkpoint


def facts(checkpoint: Checkpoint) -> CheckpointFacts:
    """Describe a checkpoint for the controller, including how long ago it was taken."""
    age = max(0.0, time.time() - checkpoint.at)
    return CheckpointFacts(
        at=checkpoint.at,
        milliseconds=checkpoint.milliseconds,
        fork_milliseconds=checkpoint.fork_milliseconds,
        bytes=checkpoint.bytes,
        error=checkpoint.error,
        seconds_ago=round(age, 3),
    )


def history(jobs: Path) -> list[CheckpointFacts]:
    """Describe the most recent checkpoints, oldest first."""
    return [facts(checkpoint) for checkpoint in _latest(_read(jobs), SHOWN)]


def _read(jobs: Path) -> list[Checkpoint]:
    try:
        return msgspec.json.decode((jobs / NAME).read_bytes(), type=list[Checkpoint])
    except (FileNotFoundError, msgspec.DecodeError):
        return []


def _latest(checkpoints: list[Checkpoint], limit: int) -> list[Checkpoint]:
    """Return the last ``limit`` checkpoints, always including the most recent successful one.

    Checkpoints that were cut short by a shutdown are left out.
    """
    checkpoints = [checkpoint for checkpoint in checkpoints if checkpoint.error != SHUTDOWN]
    successful = [checkpoint for checkpoint in checkpoints if not checkpoint.error][-1:]
    latest = checkpoints[-limit:]
    return latest if not successful or successful[0] in latest else [*successful, *latest[1:]]


def _file(config: Config, saved: background_save.BackgroundSave) -> tuple[float, int]:
    """Return how long the checkpoint took, in seconds, and the size of the dump file.

    The end time is taken from the moment the dump file was renamed into place, because Redis can
    take up to 0.1 s to notice that the checkpoint has finished.
    """
    with suppress(OSError):
        if config.data:
            status = (config.data / "redis" / "dump.rdb").stat()
            seconds = status.st_ctime - saved.at
            return (max(0.0, seconds) if seconds > -TICK_SECONDS else saved.seconds), status.st_size
    return saved.seconds, 0


def _size(redis_log: Path | None) -> int:
    try:
        return redis_log.stat().st_size if redis_log else 0
    except OSError:
        return 0


def _warning(redis_log: Path | None, start: int) -> str:
    """Return the first warning in the Redis log after byte offset ``start``.

    A shutdown takes priority, followed by warnings from the process that writes the checkpoint.
    """
    try:
        text = redis_log.read_bytes() if redis_log else b""
    except OSError:
        return ""
    # If the log has shrunk, it was rotated.
    recent = text[start if start <= len(text) else 0 :].decode(errors="replace")
    if SHUTDOWN in recent:
        return SHUTDOWN
    warnings = sorted(WARNING.findall(recent), key=lambda warning: warning[0])
    return warnings[0][1] if warnings else ""


def _milliseconds(seconds: float) -> float:
    return round(seconds * 1000, 3)
