"""Find out how much more memory this process can use before the kernel would kill it.

This uses only the standard library, because it also runs on Dask and Spark workers.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

#: For cgroup v2 and v1, keyed by the controller name in /proc/self/cgroup: the files that hold the
#: limit and the usage, and the prefix of the fields in memory.stat that include child groups.
CGROUP_FILES = {
    "": ("memory.max", "memory.current", ""),
    "memory": ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
}


def free_memory(root: Path = Path("/")) -> int:
    """Return the bytes available within the machine's and cgroups' limits, or sys.maxsize."""
    amounts = [sys.maxsize]
    with suppress(OSError, KeyError):
        amounts.append(1024 * _fields(root / "proc/meminfo")["MemAvailable:"])
    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controller, group = line.split(":", 2)
            if controller in CGROUP_FILES:
                amounts += _free_in_cgroups(root, controller, Path(group.lstrip("/")))
    return min(amounts)


def _free_in_cgroups(root: Path, controller: str, group: Path) -> Iterator[int]:
    """Yield the bytes available in a cgroup and in each of its ancestors that has a limit."""
    limit, usage, prefix = CGROUP_FILES[controller]
    for name in (group, *group.parents):
        directory = root / "sys/fs/cgroup" / controller / name
        with suppress(OSError, KeyError, ValueError):  # An unlimited group has the limit "max".
            unused = int((directory / limit).read_text()) - int((directory / usage).read_text())
            stat = _fields(directory / "memory.stat")
            # The usage includes the page cache, which the kernel can reclaim.
            yield unused + stat[f"{prefix}active_file"] + stat[f"{prefix}inactive_file"]


def _fields(path: Path) -> dict[str, int]:
    return {name: int(value) for name, value, *_ in map(str.split, path.read_text().splitlines())}
