"""The common part of all kinds of groups: names, membership, removal.

The few calls that change files (`_put`, `_mkdir`, `_rmdir`) are methods, so that a test can enforce
the kernel's rules in them.
"""

from __future__ import annotations

import errno
import math
import os
import re
import subprocess
import time
from abc import ABC, abstractmethod
from pathlib import Path

PERIOD_US = 100_000  # microseconds, the kernel's default
LEAST_QUOTA_US = 1_000  # the kernel refuses less
TICK_US = 4_000  # most kernels charge CPU time this often; shorter periods give less than the limit
NAME = re.compile(r"[a-z0-9][a-z0-9_.-]*(/[a-z0-9][a-z0-9_.-]*)*")
LEAVE_SECONDS = 10.0  # longest wait for a killed process to leave its group
POLL_SECONDS = 0.02


class GroupError(Exception):
    """An operation on a group was refused; the message names it."""


class Hierarchy(ABC):
    """The tree of groups below `root`. `version` is that of cgroups, 0 without them."""

    version = 0

    def __init__(self, root: Path) -> None:
        self.root = root

    def create(self, group: str) -> Path:
        """Create the group, unless it exists, so that it can have a limit. Raises GroupError."""
        path = self.path(group)
        for folder in reversed([path, *path.parents]):
            if folder.is_relative_to(self.root) and not folder.exists():
                self._make(folder)
        return path

    @abstractmethod
    def limit(self, group: str) -> float | None:
        """Return the limit in percent of one core; None without a limit, or without the group."""

    @abstractmethod
    def set_limit(self, group: str, percent: float | None) -> None:
        """Limit the group to `percent` of one core; None removes the limit.

        Creates a missing group. Raises GroupError.
        """

    def set_weight(self, group: str, percent: int) -> None:  # noqa: B027 - only cgroups have weights
        """Give the group ``percent`` of its siblings' claim to busy cores. Raises GroupError."""

    def base(self, cluster: str) -> Path:
        """Return the folder of the group above all groups of a cluster."""
        return self.root / f"faultline-{cluster}"

    def path(self, group: str) -> Path:
        """Return the group's folder. Raises GroupError for a name that could leave the tree."""
        if not NAME.fullmatch(group):
            raise GroupError(
                f"Invalid group name {group!r}. Use lowercase letters, digits, '_', '.' and '-',"
                " with '/' between levels."
            )
        cluster, _, rest = group.partition("/")
        return self.base(cluster) / rest if rest else self.base(cluster)

    def enter(self, group: str, pid: int) -> None:
        """Put a process into the group, and so its later children.

        Creates a missing group. Raises GroupError.
        """
        self._write(self.create(group) / "cgroup.procs", str(pid))

    def pids(self, group: str) -> list[int]:
        """Return the ids of the processes in the group; [] without the group."""
        return self._pids(self.path(group))

    def throttled(self, group: str) -> int:
        """Return the number of periods in which the group used up its quota since its creation."""
        rows = (line.split() for line in self._read(self.path(group) / "cpu.stat").splitlines())
        return next((int(row[1]) for row in rows if row[0] == "nr_throttled"), 0)

    def remove(self, group: str) -> list[Path]:
        """Remove the group and all groups below it, leaves first; then the base, if it is empty.

        Returns the removed folders. Raises GroupError when a process stays in one of them.
        """
        top = self.path(group)
        removed = [path for path in self._below(top) if self._remove(path, LEAVE_SECONDS)]
        base = self.base(group.partition("/")[0])
        if base.name.startswith("faultline-") and base != top and not self._children(base):
            removed += [base] if self._remove(base, 0) else []
        return removed

    def self_test(self, cluster: str) -> None:
        """Test a CPU limit on a child process in a temporary group, and remove the group.

        ``cluster`` must name no real cluster. Raises GroupError where workers could not be limited.
        """
        group = f"{cluster}/rehearsal"
        child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
        try:
            self.enter(group, child.pid)
            self.set_limit(group, 50)
        finally:
            child.communicate()
            self.remove(cluster)

    def _below(self, path: Path) -> list[Path]:
        return [*(below for child in self._children(path) for below in self._below(child)), path]

    def _remove(self, path: Path, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while True:
            try:
                self._rmdir(path)
                return True
            except FileNotFoundError:
                return False
            except OSError as error:
                if error.errno not in (errno.EBUSY, errno.ENOTEMPTY):
                    raise GroupError(f"Cannot remove {path}: {error.strerror}") from error
                if time.monotonic() >= deadline:
                    if seconds == 0:  # another host of the cluster has just created a group in it
                        return False
                    pids = " ".join(map(str, self._pids(path)))
                    raise GroupError(
                        f"{path} is still in use. Stop these processes: {pids}"
                    ) from error
                time.sleep(POLL_SECONDS)

    def _pids(self, path: Path) -> list[int]:
        try:
            return [int(line) for line in self._read(path / "cgroup.procs").split()]
        except FileNotFoundError:
            return []

    def _children(self, path: Path) -> list[Path]:
        try:
            return sorted(Path(entry.path) for entry in os.scandir(path) if entry.is_dir())
        except FileNotFoundError:
            return []

    def _read(self, path: Path) -> str:
        return path.read_text()

    def _make(self, path: Path) -> None:
        try:
            self._mkdir(path)
        except OSError as error:
            raise GroupError(f"Cannot create {path}: {error.strerror}") from error

    def _write(self, path: Path, text: str) -> None:
        """Write the text in one call, as the kernel demands. Raises GroupError."""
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


def period_us(percent: float) -> int:
    """Return the shortest period, in whole milliseconds, that the kernel allows for a limit.

    Work that fits into one quota is not slowed at all, and a split may take only milliseconds. A
    limit of a core or more slows no single thread, and keeps the default.
    """
    return PERIOD_US if percent >= 100 else max(TICK_US, LEAST_QUOTA_US * math.ceil(100 / percent))


def quota_us(percent: float) -> int:
    """Return the microseconds of CPU time in each period that are `percent` of one core."""
    return round(percent * period_us(percent) / 100)


def percent_of(quota: int, period: int) -> float:
    return 100 * quota / period
