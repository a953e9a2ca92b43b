"""The word count's Unix time, which ignores steps of the host's wall clock.

It is the time since the host booted, which cannot be stepped, plus the Unix time of the boot. The
latter is stored in the jobs directory, so all of a host's processes agree, even one that starts
while the wall clock is wrong. The controller sets it before each job or revision
(faultline/cluster/jobs/submission/steady_clocks.py), so the hosts also agree with each other.

A host that has rebooted or lost the file follows its wall clock until the next job.

Use `now` for a time that is stored or sent, and `time.monotonic` for a duration within a process.
In every function, ``jobs`` is the host's jobs directory.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from functools import cache
from pathlib import Path
from zlib import crc32

from faultline_common.files import atomic_file

#: The file has the Unix time of the boot, and a checksum of that time and the boot's ID.
NAME = ".clock"


def now(jobs: Path) -> float:
    """Return the current Unix time."""
    boot_time = booted_at(jobs)
    if boot_time is None:
        return time.time()
    return boot_time + since_boot()


def since_boot() -> float:
    """Return the seconds since this host booted, including any time that it was suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def booted_at(jobs: Path) -> float | None:
    """Return the Unix time of the boot, or None if the clock has not been set since then."""
    with suppress(OSError, ValueError):
        boot_time, checksum = (jobs / NAME).read_bytes().split()
        if checksum == _checksum(boot_time):
            return float(boot_time)
    return None


def set_booted_at(jobs: Path, boot_time: float) -> None:
    """Set the clock for all of this host's processes. Raises OSError if it cannot be stored."""
    text = b"%.6f" % boot_time
    atomic_file.write(jobs / NAME, b"%s %s\n" % (text, _checksum(text)))


def _checksum(boot_time: bytes) -> bytes:
    return b"%08x" % crc32(_boot_id() + boot_time)


@cache
def _boot_id() -> bytes:
    return Path("/proc/sys/kernel/random/boot_id").read_bytes()


def stamp(jobs: Path, path: Path) -> None:
    """Set a file's modification time from this clock, so that it can be compared with `now`."""
    moment = now(jobs)
    with suppress(FileNotFoundError):  # another process has removed it
        os.utime(path, (moment, moment))


def from_file_time(jobs: Path, file_time: float) -> float:
    """Convert a timestamp that the kernel gave a file, assuming that there was no step since then.

    The kernel's clock is read from a new file, because a process may see a different wall clock.
    """
    probe = jobs / f"{NAME}.probe"
    try:
        atomic_file.write(probe, b"", durable=False)
        age = probe.stat().st_mtime - file_time
    except OSError:  # the disk is full, or another process is writing the same file
        return file_time
    return now(jobs) - age
