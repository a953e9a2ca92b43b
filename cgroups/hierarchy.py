"""The base class for cgroup backends, which handles naming, membership and removal.

All file system changes go through `_put`, `_mkdir` and `_rmdir`, so that tests can override them to
simulate the kernel's rules.
"""

from __future__ import annotations

import errno
import math
import os
import re
from abc import ABC, abstractmethod
from pathlib import Path

from faultline_common.waiting import attempts

PERIOD_US = 100_000  # microseconds, the kernel's default
MIN_QUOTA_US = 1_000  # the smallest quota that the kernel accepts
TICK_US = 4_000  # the usual CPU accounting interval; shorter periods undershoot the limit
NAME = re.compile(r"[a-z0-9][a-z0-9_.-]*(/[a-z0-9][a-z0-9_.-]*)*")
LEAVE_SECONDS = 10.0  # how long to wait for a killed process to leave its group
POLL_SECONDS = 0.02
IN_USE = (errno.EBUSY, errno.ENOTEMPTY)  # the errors from removing a group that is not empty


class GroupError(OSError):
    """A cgroup operation failed."""


class Hierarchy(ABC):
    """A tree of process groups under the directory `root`.

    `version` is the cgroup version, or 0 if cgroups are unavailable. Entering or configuring a
    group creates it if necessary. Any change that fails raises GroupError.
    """

    version = 0
    #: The control files that have no dot in their names.
    reserved: tuple[str, ...] = ()

    def __init__(self, root: Path) -> None:
        self.root = root

    def create(self, group: str) -> Path:
        """Create the group if it does not exist, and return its path."""
        path = self.path(group)
        for folder in reversed([path, *path.parents]):
            if folder.is_relative_to(self.root) and not folder.exists():
                self._make(folder)
        return path

    @abstractmethod
    def limit(self, group: str) -> float | None:
        """Return the limit as a percentage of one core, or None if no limit is set."""

    @abstractmethod
    def set_limit(self, group: str, percent: float | None) -> None:
        """Limit the group to `percent` of one core, or remove the limit if `percent` is None."""

    def validate_limit(self, group: str, percent: float) -> None:  # noqa: B027 - only for v1
        """Raise GroupError if the kernel would reject a limit for the group."""

    def is_enforced(self, group: str) -> bool:  # noqa: ARG002 - the kernel never stops
        """Return False if the group's limit is set, but nothing applies it."""
        return True

    def set_weight(self, group: str, percent: int) -> None:  # noqa: B027 - only cgroups have weights
        """Set the group's CPU weight as a percentage of the default."""

    def base(self, cluster: str) -> Path:
        """Return the directory of the cluster's top-level group."""
        return self.root / f"faultline-{cluster}"

    def path(self, group: str) -> Path:
        """Return the group's directory. Raises GroupError if the name could escape the tree."""
        if not NAME.fullmatch(group):
            raise GroupError(
                f"Invalid group name {group!r}. Use lowercase letters, digits, '_', '.' and '-',"
                " with '/' between levels."
            )
        cluster, *names = group.split("/")
        return self.base(cluster).joinpath(*map(self._escaped, names))

    def _escaped(self, name: str) -> str:
        """Return a directory name that cannot clash with the kernel's control files beside it."""
        may_clash = "." in name or name in self.reserved
        return f"_{name}" if may_clash else name

    def enter(self, group: str, pid: int) -> None:
        """Move a process into the group. Any children that it forks later inherit the group."""
        self._write(self.create(group) / "cgroup.procs", str(pid))

    def pids(self, group: str) -> list[int]:
        """Return the PIDs in the group, or an empty list if the group does not exist."""
        return self._pids(self.path(group))

    def throttled(self, group: str) -> int:
        """Return how many times the group has been throttled."""
        for line in (self.path(group) / "cpu.stat").read_text().splitlines():
            name, value, *_ = line.split()
            if name == "nr_throttled":
                return int(value)
        return 0

    def remove(self, group: str) -> list[Path]:
        """Remove a group recursively, and return the directories that were removed.

        The cluster's top-level group is also removed if it ends up empty. Raises GroupError if a
        group still contains a process.
        """
        subtree = self.path(group)
        removed = []
        for path in self._below(subtree):
            if self._remove(path, LEAVE_SECONDS):
                removed.append(path)

        cluster = group.partition("/")[0]
        cluster_group = self.base(cluster)
        if cluster_group != subtree and self._remove_unused_base(cluster_group):
            removed.append(cluster_group)
        return removed

    def _remove_unused_base(self, base: Path) -> bool:
        """Remove a cluster's top-level group if it is ours and empty. Return True if we did."""
        is_ours = base.name.startswith("faultline-")
        if not is_ours or self._children(base):
            return False

        try:
            self._rmdir(base)
        except OSError as error:
            # Another host of the cluster may have just removed it, or created a group in it.
            if isinstance(error, FileNotFoundError) or error.errno in IN_USE:
                return False
            raise GroupError(f"Cannot remove {base}: {error.strerror}") from error
        return True

    def self_test(self, cluster: str) -> None:
        """Check that CPU limits can be set, using a child process in a temporary group.

        ``cluster`` must not be the name of a real cluster, because its groups are removed
        afterwards. Raises GroupError if limits cannot be set.
        """
        import subprocess  # noqa: PLC0415 - keeps worker startup fast

        group = f"{cluster}/rehearsal"
        child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)  # idles until its input closes
        try:
            self.enter(group, child.pid)
            self.set_limit(group, 50)
        finally:
            child.communicate()
            self.remove(cluster)

    def _below(self, path: Path) -> list[Path]:
        """Return `path` and all the groups below it, with children before their parents."""
        paths = []
        for child in self._children(path):
            paths += self._below(child)
        return [*paths, path]

    def _remove(self, path: Path, seconds: float) -> bool:
        """Remove one group, waiting up to `seconds` for it to become empty.

        Return False if it does not exist. Raises GroupError if it cannot be removed.
        """
        for _ in attempts(seconds, POLL_SECONDS):
            try:
                self._rmdir(path)
                return True
            except FileNotFoundError:
                return False
            except OSError as error:
                if error.errno not in IN_USE:
                    raise GroupError(f"Cannot remove {path}: {error.strerror}") from error

        pids = " ".join(map(str, self._pids(path)))
        raise GroupError(f"{path} is still in use. Stop these processes: {pids}")

    def _pids(self, path: Path) -> list[int]:
        try:
            return [int(line) for line in (path / "cgroup.procs").read_text().split()]
        except FileNotFoundError:
            return []

    def _children(self, path: Path) -> list[Path]:
        try:
            return sorted(Path(entry.path) for entry in os.scandir(path) if entry.is_dir())
        except FileNotFoundError:
            return []

    def _make(self, path: Path) -> None:
        try:
            self._mkdir(path)
        except OSError as error:
            raise GroupError(f"Cannot create {path}: {error.strerror}") from error

    def _write(self, path: Path, text: str) -> None:
        """Write to a control file in one system call, as the kernel requires."""
        try:
            self._put(path, text)
        except OSError as error:
            raise GroupError(f"Cannot write {text!r} to {path}: {error.strerror}") from error

    def _put(self, path: Path, text: str) -> None:
        descriptor = os.open(path, os.O_WRONLY)
        try:
            os.write(descriptor, text.encode())
        finally:
            os.close(descriptor)

    def _mkdir(self, path: Path) -> None:
        path.mkdir(exist_ok=True)

    def _rmdir(self, path: Path) -> None:
        path.rmdir()


def quota_and_period(percent: float) -> tuple[int, int]:
    """Convert a percentage of one core to a quota per scheduling period, both in microseconds.

    The period is the shortest usable one, rounded up to a whole millisecond. It must be short
    because a split may take only milliseconds, and work that fits within one period's quota is
    never throttled. Limits of a full core or more cannot slow down a single thread, so they use the
    default period.
    """
    if percent >= 100:
        period = PERIOD_US
    else:
        period_for_smallest_quota = MIN_QUOTA_US * math.ceil(100 / percent)
        period = max(TICK_US, period_for_smallest_quota)

    quota = round(percent * period / 100)
    return quota, period
