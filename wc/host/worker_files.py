"""Manage each worker's PID file and temporary directory."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path

from faultline_common.files import atomic_file

FOLDER = ".workers"
#: Appears in every worker's command line.
MODULE = "wc.worker"
#: Maximum path length for a temporary directory. The kernel limits socket paths to 107 bytes, and
#: the task fork server appends 32.
MAX_PATH_BYTES = 75


def write(jobs: Path, worker: str, pid: int) -> None:
    """Write a worker's PID file, without syncing it to disk."""
    with suppress(OSError):  # a full disk must not stop the worker
        (jobs / FOLDER).mkdir(exist_ok=True)
        atomic_file.write(jobs / FOLDER / worker, str(pid), durable=False)


def take_temporary_folder(jobs: Path, worker: str) -> None:
    """Empty the worker's temporary directory and point TMPDIR at it.

    This removes any files that were left behind when the worker was last killed. TMPDIR is left
    unchanged if the path is longer than MAX_PATH_BYTES or the disk is full.
    """
    folder = jobs / FOLDER / f"{worker}.tmp"
    shutil.rmtree(folder, ignore_errors=True)
    if len(os.fsencode(folder)) <= MAX_PATH_BYTES:
        with suppress(OSError):
            folder.mkdir(parents=True, exist_ok=True)
            os.environ["TMPDIR"] = str(folder)


def live_workers(jobs: Path) -> dict[str, int]:
    """Return the PID of each running worker, keyed by name."""
    import psutil  # noqa: PLC0415 - the workers themselves do not need it

    pids = {}
    for path in sorted((jobs / FOLDER).glob("worker-*[0-9]")):
        with suppress(OSError, ValueError, psutil.Error):
            process = psutil.Process(int(path.read_text()))
            if MODULE in " ".join(process.cmdline()):  # its PID may have been reused
                pids[path.name] = process.pid
    return pids


def resident_bytes(pid: int) -> int:
    """Return a process's RSS in bytes, including shared pages, or 0 if it has exited."""
    import psutil  # noqa: PLC0415

    try:
        return psutil.Process(pid).memory_info().rss
    except psutil.Error:
        return 0
