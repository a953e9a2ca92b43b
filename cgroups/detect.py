"""Detect which CPU limiting mechanism is available on this machine."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

from cgroups.hierarchy import Hierarchy

MOUNTS = Path("/proc/self/mounts")


def hierarchy(mounts: Path = MOUNTS) -> Hierarchy:
    """Return the cgroup hierarchy that has the cpu controller (v1 on hybrid systems).

    If no hierarchy is writable, as in many containers, fall back to throttling with signals.
    """
    # The backends are imported only when they are needed, which keeps worker startup fast.
    mount_table = os.fsdecode(mounts.read_bytes())

    for folder, options in _mounts_of_type("cgroup", mount_table):
        if "cpu" in options and os.access(folder, os.W_OK):
            from cgroups.v1 import V1  # noqa: PLC0415

            return V1(folder)

    from cgroups.v2 import V2, can_limit  # noqa: PLC0415

    for folder, _options in _mounts_of_type("cgroup2", mount_table):
        if can_limit(folder):
            return V2(folder)

    from cgroups.signals import Signals  # noqa: PLC0415

    return Signals()


def enter(group: str) -> bool:
    """Move this process into a cgroup. On failure, print a warning and return False."""
    try:
        hierarchy().enter(group, os.getpid())
    except OSError as error:
        warning = f"This process failed to join its cgroup, so it cannot be slowed down. {error}"
        print(warning, file=sys.stderr, flush=True)
        return False
    return True


def _mounts_of_type(wanted_type: str, mount_table: str) -> Iterator[tuple[Path, list[str]]]:
    """Yield the mount point and the options of each file system of one type."""
    for line in mount_table.splitlines():
        _device, folder, file_system_type, options, *_ = line.split()
        if file_system_type == wanted_type:
            yield Path(folder), options.split(",")
