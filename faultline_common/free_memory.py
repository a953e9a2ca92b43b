"""Find out how much more memory this process can use before the kernel would kill it.

This does not use psutil, which ignores cgroups and may be missing on Dask and Spark workers.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple


class MemoryFiles(NamedTuple):
    """The names under which one version of cgroups reports a group's memory."""

    limit: str
    usage: str
    #: The prefix of the fields in memory.stat that include child groups.
    stat_prefix: str


#: The names for cgroup v2 and v1, keyed by the controller name in /proc/self/cgroup.
CGROUP_FILES = {
    "": MemoryFiles("memory.max", "memory.current", ""),
    "memory": MemoryFiles("memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
}


def free_memory(root: Path = Path("/")) -> int:
    """Return the bytes available within the machine's and cgroups' limits, or sys.maxsize."""
    amounts = [sys.maxsize]
    with suppress(OSError, KeyError):
        available_kib = _fields(root / "proc/meminfo")["MemAvailable:"]
        amounts.append(1024 * available_kib)

    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controller, group = line.split(":", 2)
            if controller in CGROUP_FILES:
                amounts += _free_in_cgroups(root, controller, Path(group.lstrip("/")))
    return min(amounts)


def _free_in_cgroups(root: Path, controller: str, group: Path) -> Iterator[int]:
    """Yield the bytes available in a cgroup and in each of its ancestors that has a limit."""
    files = CGROUP_FILES[controller]
    mount_point = root / "sys/fs/cgroup" / controller
    for level in (group, *group.parents):
        directory = mount_point / level
        with suppress(OSError, KeyError, ValueError):  # An unlimited group has the limit "max".
            limit = int((directory / files.limit).read_text())
            usage = int((directory / files.usage).read_text())

            # The usage includes the page cache, which the kernel can reclaim.
            stat = _fields(directory / "memory.stat")
            active_cache = stat[f"{files.stat_prefix}active_file"]
            inactive_cache = stat[f"{files.stat_prefix}inactive_file"]
            reclaimable = active_cache + inactive_cache
            yield limit - usage + reclaimable


def _fields(path: Path) -> dict[str, int]:
    """Parse a file in which each line starts with a name and a number."""
    rows = [line.split() for line in path.read_text().splitlines()]
    return {name: int(value) for name, value, *_ in rows}
