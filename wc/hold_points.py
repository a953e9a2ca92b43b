"""Hold points, which are named places in the code where a test can pause a process.

A test holds a point by locking the file `crash/hold-NAME` in the host's directory. A thread that
reaches the point appends its PID to the file, and waits for the lock. The kernel releases the lock
when the test exits, so a process cannot stay paused. A point that is not held costs one system
call.
"""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress
from pathlib import Path

from faultline_common.files.file_locks import lock, try_lock

#: Every crash point (wc/worker/crash_points.py) is also a hold point. These are the others.
NAMES = (
    "after-commit",  # a worker has finished a batch and released its leases
    "before-turn",  # a driver is about to run one iteration of a job's loop
    "after-enqueue",  # a driver has enqueued a batch of splits
    "before-publish",  # the replicas agree, and a driver has added up the counts
    "before-outcome",  # a driver has published the counts, but the job is not finished yet
    "before-save",  # a host is about to save a finished job's result on its disk
    "before-rebase",  # compaction has built a base, but has not written it to any replica
    "before-trim",  # compaction has written the base, but has not deleted the deltas
    "before-copy",  # repair has found missing splits, but has not fetched them
    "before-apply",  # repair has fetched a batch of splits, but has not written them
)

_prefix = ""


def path(jobs: Path, name: str) -> Path:
    """Return the file for a hold point, on the host whose jobs directory is ``jobs``."""
    return jobs.parent / "crash" / f"hold-{name}"


def enable(jobs: Path) -> None:
    """Make this process honor the hold points of the host whose jobs directory is ``jobs``."""
    global _prefix  # noqa: PLW0603 - a process belongs to one host
    _prefix = str(path(jobs, ""))


def is_set(name: str) -> bool:
    return bool(_prefix) and os.access(_prefix + name, os.W_OK)


def at(name: str) -> None:
    """Wait here for as long as a test holds the point ``name``."""
    if not is_set(name):
        return
    with suppress(OSError), open(_prefix + name, "r+b", buffering=0) as file:
        if not try_lock(file.fileno(), shared=True):
            fcntl.fcntl(file, fcntl.F_SETFL, os.O_APPEND)
            file.write(b"%d\n" % os.getpid())
            lock(file.fileno(), shared=True)
