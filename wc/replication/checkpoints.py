"""Takes checkpoints of a host's Redis, and records them in a file beside the jobs.

The record has the latest checkpoints, including failed ones. It is not in Redis, where each entry
would be a change that needs another checkpoint. And a Redis that returns to an earlier checkpoint
would have lost the entries after it.
"""

from __future__ import annotations

import fcntl
import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec

from wc.backends.api import Unavailable
from wc.backends.redis import background_save
from wc.backends.redis.replica import Replica
from wc.core.config import Config
from wc.core.files import atomic_file

NAME = ".checkpoints.json"
#: Maximum number of checkpoints in the record, by default an hour's, and in ``history``.
KEPT, SHOWN = 360, 20
#: Maximum delay of a file system's clock, in seconds.
TICK_SECONDS = 0.02
#: A warning in Redis' log: the role (C is the child that saves, M the server), and the text.
WARNING = re.compile(r"^\d+:([CM]) .{20,30} # (.+)$", re.MULTILINE)


class Checkpoint(msgspec.Struct, frozen=True):
    """One checkpoint: its begin ``at`` (seconds since 1970), its duration, and the duration of the
    fork, during which Redis serves nobody. ``bytes`` is the file's size, 0 if unknown. ``error`` is
    the reason of a failure, else ""."""

    at: float
    milliseconds: float
    fork_milliseconds: float
    bytes: int
    error: str = ""


def take(server: Replica, config: Config) -> Checkpoint:
    """Take a checkpoint of the host's own ``server``. Record and return it, also if it failed."""
    log = config.data and config.data / "log" / "redis.log"
    begun, log_size = time.time(), _size(log)
    try:
        saved = background_save.save(server.client)
    except Unavailable as error:
        reason = _warning(log, log_size) or error.reason
        checkpoint = Checkpoint(begun, _milliseconds(time.time() - begun), 0.0, 0, reason)
    else:
        fork = _milliseconds(saved.fork_seconds)
        if saved.saved:
            seconds, size = _file(config, saved)
            checkpoint = Checkpoint(saved.at, _milliseconds(seconds), fork, size)
        else:
            reason = _warning(log, log_size) or "See the Redis log for details."
            checkpoint = Checkpoint(saved.at, _milliseconds(saved.seconds), fork, 0, reason)
    with suppress(OSError), _locked(config.jobs):  # with a full disk, only the record is lost
        record = _latest([*_read(config.jobs), checkpoint], KEPT)
        atomic_file.write(config.jobs / NAME, msgspec.json.encode(record), durable=False)
    return checkpoint


def facts(checkpoint: Checkpoint) -> dict[str, Any]:
    """Return a checkpoint as commands print it, with its age by the host's own clock."""
    age = max(0.0, time.time() - checkpoint.at)
    return {**msgspec.structs.asdict(checkpoint), "seconds_ago": round(age, 3)}


def history(jobs: Path) -> list[dict[str, Any]]:
    """Return the ``facts`` of the latest checkpoints, the newest last."""
    return [facts(checkpoint) for checkpoint in _latest(_read(jobs), SHOWN)]


def _read(jobs: Path) -> list[Checkpoint]:
    try:
        return msgspec.json.decode((jobs / NAME).read_bytes(), type=list[Checkpoint])
    except (FileNotFoundError, msgspec.DecodeError):
        return []


def _latest(checkpoints: list[Checkpoint], limit: int) -> list[Checkpoint]:
    """Return the latest ``limit`` checkpoints, always with the last successful one."""
    successful = [checkpoint for checkpoint in checkpoints if not checkpoint.error][-1:]
    latest = checkpoints[-limit:]
    return latest if not successful or successful[0] in latest else [*successful, *latest[1:]]


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Hold a lock on the folder, so that no other process writes the record."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _file(config: Config, saved: background_save.BackgroundSave) -> tuple[float, int]:
    """Return the save's duration in seconds, and the file's size.

    The save ends when the file is renamed. Redis notices that up to 0.1 s later.
    """
    try:
        status = (config.data / "redis" / "dump.rdb").stat() if config.data else None
    except OSError:
        status = None
    if status is None:
        return saved.seconds, 0
    seconds = status.st_ctime - saved.at
    return (max(0.0, seconds) if seconds > -TICK_SECONDS else saved.seconds), status.st_size


def _size(log: Path | None) -> int:
    try:
        return log.stat().st_size if log else 0
    except OSError:
        return 0


def _warning(log: Path | None, start: int) -> str:
    """Return the first warning in the log after ``start`` bytes: the child's, else the server's."""
    try:
        text = log.read_bytes() if log else b""
    except OSError:
        return ""
    # A log that is shorter than before has been rotated.
    recent = text[start if start <= len(text) else 0 :].decode(errors="replace")
    warnings = sorted(WARNING.findall(recent), key=lambda warning: warning[0])
    return warnings[0][1] if warnings else ""


def _milliseconds(seconds: float) -> float:
    return round(seconds * 1000, 3)
