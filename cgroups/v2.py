"""cgroup v2: one hierarchy, `cpu.max`, and controllers that are enabled level by level.

A group can have a limit only if each group above it has `cpu` in cgroup.subtree_control. Such a
group, unless it is the root, must have no processes of its own. Under systemd the base is the group
of our unit, delegated to us; supervisord, which systemd put there, is moved to a leaf first.
Source: the kernel's Documentation/admin-guide/cgroup-v2.rst.
"""

from __future__ import annotations

import errno
import os
import time
from pathlib import Path

from cgroups.hierarchy import (
    LEAVE_SECONDS,
    PERIOD_US,
    POLL_SECONDS,
    GroupError,
    Hierarchy,
    percent_of,
    period_us,
    quota_us,
)

LEAF = "supervisord"


class V2(Hierarchy):
    version = 2

    def base(self, cluster: str) -> Path:
        unit = self.root / "system.slice" / f"faultline-{cluster}.service"
        return unit if unit.is_dir() else super().base(cluster)

    def create(self, group: str) -> Path:
        path, base = self.path(group), self.base(group.partition("/")[0])
        # Above the unit systemd enables controllers, as part of the delegation.
        top = base if base.parent != self.root else self.root
        if path == top:
            return path
        chain = [
            folder for folder in reversed(path.parents) if folder == top or top in folder.parents
        ]
        for above, below in zip(chain, [*chain[1:], path], strict=True):
            self._enable_cpu_below(above)
            self._make(below)
        return path

    def limit(self, group: str) -> float | None:
        try:
            quota, period = self._read(self.path(group) / "cpu.max").split()
        except FileNotFoundError:
            return None
        return None if quota == "max" else percent_of(int(quota), int(period))

    def set_limit(self, group: str, percent: float | None) -> None:
        quota = "max" if percent is None else str(quota_us(percent))
        period = PERIOD_US if percent is None else period_us(percent)
        self._write(self.create(group) / "cpu.max", f"{quota} {period}")

    def set_weight(self, group: str, percent: int) -> None:
        self._write(self.create(group) / "cpu.weight", str(percent))

    def _enable_cpu_below(self, path: Path) -> None:
        """Enable the cpu controller for the groups below `path`.

        Moves the group's own processes to a leaf first. With them the kernel would accept "+cpu",
        but turn the group into a threaded one, and then no group below it may have processes.
        """
        control, procs = path / "cgroup.subtree_control", path / "cgroup.procs"
        deadline = time.monotonic() + LEAVE_SECONDS
        while True:
            populated = path != self.root and bool(self._read(procs).split())
            enabled = "cpu" in self._read(control).split()
            if enabled and not populated:
                return
            # A threaded group is repaired by "-cpu", moving its processes, and "+cpu" again.
            step = "-cpu" if enabled else "+cpu"
            try:
                if enabled or not populated:
                    self._put(control, step)
                if populated:
                    self._move_to_leaf(path)
            except OSError as error:
                if error.errno != errno.EBUSY or time.monotonic() > deadline:
                    raise GroupError(
                        f"Cannot write {step!r} to {control}: {error.strerror}"
                    ) from error
                time.sleep(POLL_SECONDS)

    def _move_to_leaf(self, path: Path) -> None:
        """Move the processes in `path` itself, and so their later children, to a leaf."""
        self._mkdir(path / LEAF)
        for pid in self._read(path / "cgroup.procs").split():
            try:
                self._put(path / LEAF / "cgroup.procs", pid)
            except ProcessLookupError:  # it has ended
                continue
            except OSError as error:
                raise GroupError(
                    f"Cannot move process {pid} to {path / LEAF}: {error.strerror}"
                ) from error


def can_limit(root: Path) -> bool:
    """Return True if groups below a mounted v2 hierarchy can have a limit.

    In a cgroup namespace of its own a container sees its group as the root. But it is no real root:
    while it has processes, no group below it can have a limit. We must not move them.
    """
    try:
        controllers = (root / "cgroup.controllers").read_text().split()
        has_processes = (root / "cgroup.type").exists() and (root / "cgroup.procs").read_text()
    except OSError:
        return False
    return "cpu" in controllers and os.access(root, os.W_OK) and not has_processes
