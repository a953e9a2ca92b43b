"""The files of each worker beside the jobs: a file with its process id, which shows others that it
is alive, and a folder for temporary files."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path

from wc.core.files import atomic_file

FOLDER = ".workers"
#: Part of the command line of every worker.
MODULE = b"wc.worker"
#: Maximum length of a temporary folder's path. The kernel allows 107 bytes for a socket's path, and
#: a task's fork server appends 32.
MAX_PATH_BYTES = 75


def write(jobs: Path, worker: str, pid: int) -> None:
    """Write the process id of ``worker``, such as worker-0. Not durable."""
    with suppress(OSError):  # a worker counts with a full disk, too
        (jobs / FOLDER).mkdir(exist_ok=True)
        atomic_file.write(jobs / FOLDER / worker, str(pid), durable=False)


def take_temporary_folder(jobs: Path, worker: str) -> None:
    """Empty the worker's temporary folder, and point TMPDIR to it for this process and its tasks.

    So files that a killed worker left are removed at its next start. A folder whose path is longer
    than MAX_PATH_BYTES is not used, nor one that a full disk has no room for.
    """
    folder = jobs / FOLDER / f"{worker}.tmp"
    shutil.rmtree(folder, ignore_errors=True)
    if len(os.fsencode(folder)) <= MAX_PATH_BYTES:
        with suppress(OSError):
            folder.mkdir(parents=True, exist_ok=True)
            os.environ["TMPDIR"] = str(folder)


def live_workers(jobs: Path) -> dict[str, int]:
    """Return the process ids of the live workers, by worker."""
    pids = {}
    for path in sorted((jobs / FOLDER).glob("worker-*[0-9]")):
        with suppress(OSError, ValueError):
            pid = int(path.read_text())
            # Another process may have got the id since.
            if MODULE in Path(f"/proc/{pid}/cmdline").read_bytes():
                pids[path.name] = pid
    return pids


def resident_bytes(pid: int) -> int:
    """Return the memory of a process in bytes, shared memory included; 0 if it has ended."""
    try:
        return int(Path(f"/proc/{pid}/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return 0
