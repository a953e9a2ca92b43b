"""The cgroup v2 backend, which sets `cpu.max` in the unified hierarchy.

A group can only be limited if all of its ancestors list `cpu` in cgroup.subtree_control. Except for
the root, those ancestors must not contain any processes directly. Under systemd, the top-level
group is the one delegated to our unit (see delegation.py). systemd starts the unit's main process
there, so we first move that process to a leaf group.

See Documentation/admin-guide/cgroup-v2.rst in the kernel source.
"""

from __future__ import annotations

import errno
import os
import time
from pathlib import Path

from cgroups import delegation
from cgroups.hierarchy import (
    LEAVE_SECONDS,
    PERIOD_US,
    POLL_SECONDS,
    GroupError,
    Hierarchy,
    quota_and_period,
)

LEAF = "supervisord"
#: The groups in a unit that do not belong to a host. systemd runs `ExecStop=` in `.control`.
UNIT_GROUPS = (LEAF, ".control")

#: Caches each cluster's top-level group, because a fault's timer checks its limit every second.
_bases: dict[tuple[Path, str], Path] = {}


class V2(Hierarchy):
    version = 2

    def base(self, cluster: str) -> Path:
        """Return the cgroup of the cluster's unit, or a group under the root if it has no unit."""
        key = (self.root, cluster)
        if key not in _bases or not _bases[key].is_dir():
            unit = delegation.find(cluster) if delegation.is_required() else None
            _bases[key] = self._cgroup_of(unit) if unit else super().base(cluster)
        return _bases[key]

    def create(self, group: str) -> Path:
        cluster = group.partition("/")[0]
        self.path(group)  # rejects an invalid name before a unit is named after it
        # A cluster that an older version started under the root cgroup stays there, because its
        # processes and limits do.
        if delegation.is_required() and not self.base(cluster).is_dir():
            delegation.start(cluster)

        path, base = self.path(group), self.base(cluster)
        # systemd enables the controllers above our unit when it delegates the group.
        top = self.root if base == super().base(cluster) else base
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
            quota, period = (self.path(group) / "cpu.max").read_text().split()
        except FileNotFoundError:
            return None
        return None if quota == "max" else 100 * int(quota) / int(period)

    def set_limit(self, group: str, percent: float | None) -> None:
        if percent is None and not self.path(group).is_dir():
            return  # healing a fault must not start a unit
        quota, period = ("max", PERIOD_US) if percent is None else quota_and_period(percent)
        self._write(self.create(group) / "cpu.max", f"{quota} {period}")

    def set_weight(self, group: str, percent: int) -> None:
        self._write(self.create(group) / "cpu.weight", str(percent))

    def remove(self, group: str) -> list[Path]:
        """Remove a group recursively, and stop the cluster's transient unit if no host is left."""
        top = self.path(group)
        cluster = group.partition("/")[0]
        unit = delegation.find(cluster) if delegation.is_required() else None
        if unit is None:
            return super().remove(group)

        base = self._cgroup_of(unit)
        # Only systemd may remove the unit's own cgroup.
        subtrees = self._host_groups(base) if top == base else [top]
        paths = [path for subtree in subtrees for path in self._below(subtree)]
        removed = [path for path in paths if self._remove(path, LEAVE_SECONDS)]
        if unit.name == delegation.transient_unit(cluster) and not self._host_groups(base):
            delegation.stop(cluster)
            removed.append(base)
        return removed

    def _cgroup_of(self, unit: delegation.Unit) -> Path:
        return self.root / unit.cgroup.lstrip("/")

    def _host_groups(self, base: Path) -> list[Path]:
        return [child for child in self._children(base) if child.name not in UNIT_GROUPS]

    def _enable_cpu_below(self, path: Path) -> None:
        """Enable the cpu controller for the children of `path`.

        Any processes in the group are moved to a leaf first. Otherwise the kernel would accept
        "+cpu" but make the group threaded, and its children could no longer contain processes.
        """
        control, procs = path / "cgroup.subtree_control", path / "cgroup.procs"
        deadline = time.monotonic() + LEAVE_SECONDS
        while True:
            populated = path != self.root and bool(procs.read_text().split())
            enabled = "cpu" in control.read_text().split()
            if enabled and not populated:
                return
            # To repair a threaded group, write "-cpu", move its processes, and write "+cpu".
            step = "-cpu" if enabled else "+cpu"
            try:
                if enabled or not populated:
                    self._put(control, step)
                if populated:
                    self._move_to_leaf(path)
            except GroupError:
                raise
            except OSError as error:
                if error.errno != errno.EBUSY or time.monotonic() > deadline:
                    raise GroupError(
                        f"Cannot write {step!r} to {control}: {error.strerror}"
                    ) from error
                time.sleep(POLL_SECONDS)

    def _move_to_leaf(self, path: Path) -> None:
        """Move the processes that are directly in `path` into a leaf group."""
        self._mkdir(path / LEAF)
        for pid in (path / "cgroup.procs").read_text().split():
            try:
                self._put(path / LEAF / "cgroup.procs", pid)
            except ProcessLookupError:  # it has exited
                continue
            except OSError as error:
                raise GroupError(
                    f"Cannot move process {pid} to {path / LEAF}: {error.strerror}"
                ) from error


def can_limit(root: Path) -> bool:
    """Return True if CPU limits can be set in the v2 hierarchy mounted at `root`.

    A container with its own cgroup namespace sees its group as the root. Unlike the real root, that
    group must contain no processes before limits can be set on its children. We do not move those
    processes, because they do not belong to faultline.
    """
    try:
        controllers = (root / "cgroup.controllers").read_text().split()
        has_processes = (root / "cgroup.type").exists() and (root / "cgroup.procs").read_text()
    except OSError:
        return False
    return "cpu" in controllers and os.access(root, os.W_OK) and not has_processes
