"""A fallback for machines without cgroups, which throttles processes with signals."""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from pathlib import Path

from cgroups import members, processes, slowing
from cgroups.hierarchy import GroupError, Hierarchy


class Signals(Hierarchy):
    """A substitute for cgroups, built from plain directories and signals.

    Raises GroupError if the top-level directory belongs to another user.
    """

    def __init__(self, root: Path | None = None) -> None:
        own = f"/tmp/faultline-cpu-{os.geteuid()}"  # noqa: S108 - its owner is checked
        super().__init__(root or Path("/run/faultline-cpu" if os.access("/run", os.W_OK) else own))
        self._require_own()

    def create(self, group: str) -> Path:
        self.root.mkdir(mode=0o700, exist_ok=True)
        self._require_own()
        return super().create(group)

    def _require_own(self) -> None:
        with suppress(FileNotFoundError):
            if self.root.lstat().st_uid != os.geteuid():
                raise GroupError(f"{self.root} belongs to another user. Ask them to remove it.")

    def limit(self, group: str) -> float | None:
        return slowing.limit(self.path(group))

    def set_limit(self, group: str, percent: float | None) -> None:
        path = self.create(group)
        if percent is None:
            slowing.end(path)
        else:
            slowing.set_limit(path, percent)

    def is_enforced(self, group: str) -> bool:
        return slowing.is_running(self.path(group))

    def enter(self, group: str, pid: int) -> None:
        path = self.create(group)
        members.members(path)  # prunes processes that have exited
        slowing.start(path)  # the throttling loop may have been killed
        process = processes.look(pid)
        if not process.start:
            raise GroupError(f"Cannot move process {pid} to {path}: {os.strerror(errno.ESRCH)}")
        (path / members.file_name(process)).touch()

    def throttled(self, group: str) -> int:
        return slowing.throttled(self.path(group))

    def _pids(self, path: Path) -> list[int]:
        return [process.pid for process in members.members(path) if process.is_alive]

    def _rmdir(self, path: Path) -> None:
        if self._pids(path):
            raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))
        slowing.end(path)
        for entry in os.scandir(path):
            if not entry.is_dir():
                os.unlink(entry)
        path.rmdir()
        with suppress(OSError):  # it still contains other groups
            self.root.rmdir()
