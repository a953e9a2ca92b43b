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
from faultline_common.files import atomic_file, checked_json
from faultline_common.files.file_locks import locked
from wc import steady_clock
from wc.backends.modes import own_server
from wc.backends.redis import background_save
from wc.backends.redis.replica import Replica
from wc.errors import Unavailable
from wc.host import pacing
from wc.host.config import Config
from wc.protocol.decoding import decodable
from wc.protocol.host_state import CheckpointFacts

log = logging.getLogger(__name__)

NAME = ".checkpoints.json"
#: How many checkpoints to keep, which is an hour's worth by default.
KEPT = 360
#: How many of them `history` returns.
SHOWN = 20
#: How far file timestamps can lag behind the system clock, in seconds.
TICK_SECONDS = 0.02
#: How the Redis log marks lines from the child process that saves, and from the server itself.
CHILD_ROLE = "C"
SERVER_ROLE = "M"
#: Captures the role and the message of a warning in the Redis log.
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
#: The estimated time to save one byte, until a checkpoint has been timed.
BYTE_SECONDS = 5e-9
#: The smallest checkpoint that is timed. Smaller ones are dominated by fixed costs.
MEASURED_BYTES = 32 << 20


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
        self._config = config
        self._stop_event = stop
        self._is_publishing = is_publishing
        self._byte_seconds = BYTE_SECONDS
        self._interval = config.checkpoint_seconds
        self._unsaved_since: float | None = None  # when the first unsaved change was noticed
        # Use a separate client so that checkpoint errors are not attributed to a job.
        self._server = own_server(config, "driver")

    def run(self) -> None:
        if self._config.checkpoint_by_cost:
            self._interval = host_speed.scaled(self._interval)

        while not self._stop_event.wait(self._interval / POLLS_PER_INTERVAL):
            with suppress(Unavailable):
                self._take_if_due()
        self._server.close()

    def _take_if_due(self) -> None:
        """Take a checkpoint if changes have been unsaved for long enough to justify its cost."""
        now = time.monotonic()
        if not background_save.unsaved_changes(self._server.client):
            self._unsaved_since = None
            return

        if self._unsaved_since is None:
            self._unsaved_since = now
        unsaved_seconds = now - self._unsaved_since
        postponement = PUBLISHING_SECONDS if self._is_publishing() else 0.0
        if unsaved_seconds < self._interval + postponement:
            return

        redis_info = self._server.server()
        memory = redis_info.used_memory
        if unsaved_seconds >= self._affordable_interval(memory):
            self._unsaved_since = now  # later changes may not make it into this checkpoint
            self._take(memory)

    def _affordable_interval(self, memory: int) -> float:
        """Return the shortest time between checkpoints of this size, given what they cost."""
        cost_seconds = memory * self._byte_seconds if self._config.checkpoint_by_cost else 0.0
        return pacing.interval(cost_seconds / TIME_FRACTION, len(self._config.replicas))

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
    checkpoint = _save(server, config)

    # A full disk only costs us the log entry. The slash stops `locked` from creating a file.
    with suppress(OSError), locked(f"{config.jobs}/"):
        record = _latest([*_read(config.jobs), checkpoint], KEPT)
        stored = checked_json.add_checksum(msgspec.json.encode(record))
        atomic_file.write(config.jobs / NAME, stored, durable=False)
    return checkpoint


def _save(server: Replica, config: Config) -> Checkpoint:
    """Make Redis save its data, and describe the result. Redis only logs the cause of a failure."""
    redis_log = config.data / "log" / "redis.log" if config.data else None
    started = steady_clock.now(config.jobs)
    log_start = _size(redis_log)

    try:
        save = background_save.save(server.client)
    except Unavailable as error:
        reason = _warning(redis_log, log_start) or error.reason
        duration = _milliseconds(steady_clock.now(config.jobs) - started)
        return Checkpoint(started, duration, fork_milliseconds=0.0, bytes=0, error=reason)

    fork = _milliseconds(save.fork_seconds)
    if not save.saved:
        reason = _warning(redis_log, log_start) or "See the Redis log for details."
        return Checkpoint(started, _milliseconds(save.seconds), fork, bytes=0, error=reason)

    seconds, size = _duration_and_size(config, save)
    return Checkpoint(started, _milliseconds(seconds), fork, bytes=size)


def facts(jobs: Path, checkpoint: Checkpoint) -> CheckpointFacts:
    """Describe a checkpoint for the controller, including how long ago it was taken."""
    age = max(0.0, steady_clock.now(jobs) - checkpoint.at)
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
    return [facts(jobs, checkpoint) for checkpoint in _latest(_read(jobs), SHOWN)]


def _read(jobs: Path) -> list[Checkpoint]:
    try:
        text = checked_json.verified((jobs / NAME).read_bytes())
        return msgspec.json.decode(text, type=list[Checkpoint])
    except (FileNotFoundError, ValueError, msgspec.DecodeError):
        return []


def _latest(checkpoints: list[Checkpoint], limit: int) -> list[Checkpoint]:
    """Return the last ``limit`` checkpoints, always including the most recent successful one.

    Checkpoints that were cut short by a shutdown are left out.
    """
    checkpoints = [checkpoint for checkpoint in checkpoints if checkpoint.error != SHUTDOWN]
    successful = [checkpoint for checkpoint in checkpoints if not checkpoint.error]

    latest = checkpoints[-limit:]
    if successful and successful[-1] not in latest:
        latest[0] = successful[-1]
    return latest


def _duration_and_size(config: Config, save: background_save.BackgroundSave) -> tuple[float, int]:
    """Return how long the checkpoint took, in seconds, and the size of the dump file.

    The end time is taken from the moment the dump file was renamed into place, because Redis can
    take up to 0.1 s to notice that the checkpoint has finished.
    """
    if not config.data:
        return save.seconds, 0
    try:
        dump = (config.data / "redis" / "dump.rdb").stat()
    except OSError:
        return save.seconds, 0

    seconds = dump.st_ctime - save.at
    if not -TICK_SECONDS < seconds <= save.seconds:  # another checkpoint's file, or another clock
        return save.seconds, dump.st_size
    return max(0.0, seconds), dump.st_size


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

    was_rotated = len(text) < start
    new_text = text if was_rotated else text[start:]
    recent = new_text.decode(errors="replace")
    if SHUTDOWN in recent:
        return SHUTDOWN

    warnings = WARNING.findall(recent)
    from_child: list[str] = [message for role, message in warnings if role == CHILD_ROLE]
    from_server = [message for role, message in warnings if role == SERVER_ROLE]
    messages = from_child + from_server
    return messages[0] if messages else ""


def _milliseconds(seconds: float) -> float:
    return round(seconds * 1000, 3)
