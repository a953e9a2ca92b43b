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
from collections.abc import Iterator
from contextlib import contextmanager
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
from faultline_common.waiting import attempts

LEAF = "supervisord"
#: The groups in a unit that do not belong to a host. systemd runs `ExecStop=` in `.control`.
UNIT_GROUPS = (LEAF, ".control")

#: Caches each cluster's top-level group, because a fault's timer checks its limit every second.
_bases: dict[tuple[Path, str], Path] = {}


class _Busy(Exception):
    """The kernel refused a change for now, because a process is in the way."""


class V2(Hierarchy):
    version = 2

    def base(self, cluster: str) -> Path:
        """Return the cgroup of the cluster's unit, or a group under the root if it has no unit."""
        key = (self.root, cluster)
        if key not in _bases or not _bases[key].is_dir():
            unit = _unit_of(cluster)
            _bases[key] = self._cgroup_of(unit) if unit else super().base(cluster)
        return _bases[key]

    def create(self, group: str) -> Path:
        """Create the group if necessary, enable the cpu controller for it, and return its path."""
        self.path(group)  # rejects an invalid name before it is used for a systemd unit
        cluster = group.partition("/")[0]
        self._start_unit_if_needed(cluster)

        path = self.path(group)  # starting the unit may have changed the path

        # Walk down to the group, and set up one level at a time.
        parent = self._highest_group_to_configure(cluster)
        for name in path.relative_to(parent).parts:
            child = parent / name
            self._enable_cpu_below(parent)
            self._make(child)
            parent = child
        return path

    def _start_unit_if_needed(self, cluster: str) -> None:
        if delegation.is_required() and not self.base(cluster).is_dir():
            delegation.start(cluster)

    def _highest_group_to_configure(self, cluster: str) -> Path:
        """Return the cgroup of the cluster's unit, or the root cgroup if it has no unit.

        systemd enables the controllers above a unit when it delegates the unit's cgroup.
        """
        base = self.base(cluster)
        has_unit = base != super().base(cluster)
        return base if has_unit else self.root

    def limit(self, group: str) -> float | None:
        try:
            quota, period = (self.path(group) / "cpu.max").read_text().split()
        except FileNotFoundError:
            return None
        return None if quota == "max" else 100 * int(quota) / int(period)

    def set_limit(self, group: str, percent: float | None) -> None:
        """Limit the group to `percent` of one core, or remove the limit if `percent` is None."""
        if percent is not None:
            quota, period = quota_and_period(percent)
            self._write(self.create(group) / "cpu.max", f"{quota} {period}")
            return

        # Don't create a group just to remove its limit, because that could start a systemd unit.
        if self.path(group).is_dir():
            self._write(self.create(group) / "cpu.max", f"max {PERIOD_US}")

    def set_weight(self, group: str, percent: int) -> None:
        self._write(self.create(group) / "cpu.weight", str(percent))

    def remove(self, group: str) -> list[Path]:
        """Remove a group recursively, and stop the cluster's transient unit if no host is left."""
        path = self.path(group)
        cluster = group.partition("/")[0]
        unit = _unit_of(cluster)
        if unit is None:
            return super().remove(group)

        unit_cgroup = self._cgroup_of(unit)
        if path == unit_cgroup:  # only systemd may remove this one, so just empty it
            removed = self._remove_subtrees(self._host_groups(unit_cgroup))
        else:
            removed = self._remove_subtrees([path])

        is_transient = unit.name == delegation.transient_unit(cluster)
        if is_transient and not self._host_groups(unit_cgroup):
            delegation.stop(cluster)
            removed.append(unit_cgroup)
        return removed

    def _remove_subtrees(self, subtrees: list[Path]) -> list[Path]:
        paths = []
        for subtree in subtrees:
            paths += self._below(subtree)
        return [path for path in paths if self._remove(path, LEAVE_SECONDS)]

    def _cgroup_of(self, unit: delegation.Unit) -> Path:
        return self.root / unit.cgroup.lstrip("/")

    def _host_groups(self, base: Path) -> list[Path]:
        return [child for child in self._children(base) if child.name not in UNIT_GROUPS]

    def _enable_cpu_below(self, path: Path) -> None:
        """Enable the cpu controller for the children of `path`, retrying while it is busy."""
        for _ in attempts(LEAVE_SECONDS, POLL_SECONDS):
            try:
                self._empty_and_enable(path)
                return
            except _Busy as error:
                last_error = error
        raise GroupError(str(last_error)) from last_error

    def _empty_and_enable(self, path: Path) -> None:
        """Move a group's processes to a leaf, and then enable the cpu controller for its children.

        The order matters. If the group still had processes, the kernel would accept "+cpu" but make
        the group threaded. The children of a threaded group cannot contain processes.
        """
        control = path / "cgroup.subtree_control"
        while True:  # look again after each step, because a process may join at any time
            has_processes = self._must_be_emptied(path)
            is_enabled = "cpu" in control.read_text().split()

            if has_processes and is_enabled:  # the group has become threaded, so start over
                with _attempting_change(control, "-cpu"):
                    self._put(control, "-cpu")
                    self._move_to_leaf(path)
            elif has_processes:  # step 1: empty the group
                with _attempting_change(control, "+cpu"):
                    self._move_to_leaf(path)
            elif not is_enabled:  # step 2: enable the controller
                with _attempting_change(control, "+cpu"):
                    self._put(control, "+cpu")
            else:
                return

    def _must_be_emptied(self, path: Path) -> bool:
        """Return True if a group has processes of its own, which only the root may keep."""
        return path != self.root and bool((path / "cgroup.procs").read_text().split())

    def _move_to_leaf(self, path: Path) -> None:
        """Move the processes that are directly in `path` into a leaf group."""
        self._make(path / LEAF)
        for pid in (path / "cgroup.procs").read_text().split():
            try:
                self._put(path / LEAF / "cgroup.procs", pid)
            except ProcessLookupError:  # it has exited
                continue
            except OSError as error:
                raise GroupError(
                    f"Cannot move process {pid} to {path / LEAF}: {error.strerror}"
                ) from error


def _unit_of(cluster: str) -> delegation.Unit | None:
    """Return the systemd unit that holds the cluster's groups, if there is one."""
    return delegation.find(cluster) if delegation.is_required() else None


@contextmanager
def _attempting_change(control: Path, change: str) -> Iterator[None]:
    """Wrap the steps that lead to writing `change`, such as "+cpu", to the file `control`.

    An OSError in the block becomes _Busy if a retry may succeed, and GroupError otherwise.
    """
    try:
        yield
    except GroupError:  # an OSError that already has a good message
        raise
    except OSError as error:
        message = f"Cannot write {change!r} to {control}: {error.strerror}"
        if error.errno == errno.EBUSY:
            raise _Busy(message) from error
        raise GroupError(message) from error


def can_limit(root: Path) -> bool:
    """Return True if CPU limits can be set in the v2 hierarchy mounted at `root`.

    A container with its own cgroup namespace sees its group as the root. Unlike the real root, that
    group must contain no processes before limits can be set on its children. We do not move those
    processes, because they do not belong to faultline.
    """
    try:
        controllers = (root / "cgroup.controllers").read_text().split()
        is_real_root = not (root / "cgroup.type").exists()  # every other group has this file
        if not is_real_root and (root / "cgroup.procs").read_text():
            return False
    except OSError:
        return False
    return "cpu" in controllers and os.access(root, os.W_OK)
