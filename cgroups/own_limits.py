"""Find out how much CPU time and memory this process may use.

A container sees all of its machine's cores and memory, so its limits have to be read from its
cgroups. The strictest limit of any enclosing cgroup applies.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

PROCESS = Path("/proc/self")


def cores() -> float:
    """Return the number of cores that this process can keep busy, which may be a fraction."""
    limits: list[float] = [len(os.sched_getaffinity(0))]
    for folder in _enclosing_groups("cpu"):
        v2_words = _words(folder / "cpu.max")
        v1_words = _words(folder / "cpu.cfs_quota_us") + _words(folder / "cpu.cfs_period_us")
        match v2_words or v1_words:
            case [quota, period] if quota.isdigit():  # no limit is "max" in v2, and -1 in v1
                limits.append(int(quota) / int(period))
    return min(limits)


def memory() -> int:
    """Return the number of bytes that this process and its children may use together."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for folder in _enclosing_groups("memory"):
        words = _words(folder / "memory.max") or _words(folder / "memory.limit_in_bytes")
        limits += [int(word) for word in words if word.isdigit()]
    return min(limits)


def out_of_memory_kills() -> int:
    """Return how many processes in this process's cgroup were killed for lack of memory."""
    for folder in _enclosing_groups("memory"):
        words = _words(folder / "memory.events") or _words(folder / "memory.oom_control")
        if "oom_kill" in words:
            return int(words[words.index("oom_kill") + 1])
    return 0


def _enclosing_groups(controller: str) -> Iterator[Path]:
    """Yield the directory of our cgroup for a controller, and then each visible parent's."""
    path_by_controller = {}
    for line in _lines(PROCESS / "cgroup"):
        _number, controllers, path = line.split(":", 2)
        for name in controllers.split(","):  # in v2, this is the empty string
            path_by_controller[name] = Path(path)

    for line in _lines(PROCESS / "mountinfo"):
        _, _, _, mounted_group, mount_point, *_, file_system, _, options = line.split(" ")
        if file_system == "cgroup" and controller in options.split(","):
            our_group = path_by_controller.get(controller)
        elif file_system == "cgroup2":
            our_group = path_by_controller.get("")
        else:
            continue

        # A container may have only its own part of the hierarchy mounted.
        if our_group and our_group.is_relative_to(mounted_group):
            relative = our_group.relative_to(mounted_group)
            yield from (Path(mount_point, group) for group in (relative, *relative.parents))


def _words(path: Path) -> list[str]:
    return " ".join(_lines(path)).split()


def _lines(path: Path) -> list[str]:
    with suppress(OSError):
        return [os.fsdecode(line) for line in path.read_bytes().split(b"\n") if line]
    return []
