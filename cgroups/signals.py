"""A fallback for machines without cgroups, which repeatedly stops and resumes processes.

A group is a plain directory, and each member is an empty file named PID-START. Child processes join
their parent's group and remain in it after the parent exits.

The processes run until they exceed their share of CPU time, then stay stopped until they are back
within budget. They build up almost no credit while idle, so even short bursts of work are slowed.

If the throttling process is killed, a guard process restarts it. If the guard is killed, the
throttling process becomes the new guard. If both are killed, they are restarted the next time the
group is used. Both hold a lock on the group's directory for as long as they run.
"""

from __future__ import annotations

import errno
import os
import signal
import time
from contextlib import suppress
from pathlib import Path

from cgroups import processes
from cgroups.hierarchy import GroupError, Hierarchy
from cgroups.processes import Process
from faultline_common.files import atomic_file
from faultline_common.files.file_locks import lock, try_lock

LIMIT = "limit"  # the file that stores the limit, as a percentage of one core
THROTTLED = "throttled"  # a sparse file whose size is the number of throttled periods
PERIOD_NS = 100_000_000  # how often to reread the limit and look for new processes
SLICE_NS = 4_000_000  # how often to read the CPU clocks, matching the usual kernel tick
MAX_STOPPED_PERIODS = 30  # the longest that a group stays stopped, however far over budget it is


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
        return _limit(self.path(group))

    def set_limit(self, group: str, percent: float | None) -> None:
        path = self.create(group)
        if percent is None:
            _end_limit(path)
            return
        atomic_file.write(path / LIMIT, f"{percent:g}", durable=False)
        (path / THROTTLED).touch()
        _start_loop(path)

    def is_enforced(self, group: str) -> bool:
        """Return True if the throttling loop or its guard is alive."""
        with atomic_file.opened(self.path(group)) as folder:
            return not try_lock(folder, shared=True)

    def enter(self, group: str, pid: int) -> None:
        path = self.create(group)
        _members(path)  # prunes processes that have exited
        _start_loop(path)  # the throttling loop may have been killed
        process = processes.look(pid)
        if not process.start:
            raise GroupError(f"Cannot move process {pid} to {path}: {os.strerror(errno.ESRCH)}")
        (path / _file_name(process)).touch()

    def throttled(self, group: str) -> int:
        return _throttled(self.path(group))

    def _pids(self, path: Path) -> list[int]:
        return [process.pid for process in _members(path) if process.is_alive]

    def _rmdir(self, path: Path) -> None:
        if self._pids(path):
            raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))
        _end_limit(path)
        for entry in os.scandir(path):
            if not entry.is_dir():
                os.unlink(entry)
        path.rmdir()
        with suppress(OSError):  # it still contains other groups
            self.root.rmdir()


def _file_name(process: Process) -> str:
    return f"{process.pid}-{process.start}"


def _members(group: Path) -> list[Process]:
    """Add any new child processes to the group, and return all of its members."""
    try:
        names = [name for name in os.listdir(group) if name[0].isdigit()]
    except FileNotFoundError:
        return []
    found, known = [], set(names)
    while names:
        name = names.pop()
        process = processes.look(int(name.partition("-")[0]))
        if name != _file_name(process):
            (group / name).unlink(missing_ok=True)
            continue
        found.append(process)
        for child in set(map(_file_name, processes.children(process.pid))) - known:
            (group / child).touch()
            known.add(child)
            names.append(child)
    return found


def _cpu_ns(group: list[Process]) -> int:
    """Return the total CPU time used by a group's processes and their exited children."""
    return sum(processes.cpu_ns(process.pid) + process.waited_ns for process in group)


def _resume(process: Process) -> None:
    """Resume a process that we stopped, unless another program has also stopped it.

    We can detect the other program's SIGSTOP because it stays pending while the process is stopped.
    """
    is_stopped = processes.look(process.pid).state == "T"
    if not (is_stopped and processes.has_signal(process.pid, "ShdPnd", signal.SIGSTOP)):
        process.send(signal.SIGCONT)


def _limit(group: Path) -> float | None:
    """Return the limit as a percentage of one core, or None if no limit is set."""
    try:
        return float((group / LIMIT).read_bytes())
    except FileNotFoundError:
        return None


def _throttled(group: Path) -> int:
    try:
        return (group / THROTTLED).stat().st_size
    except FileNotFoundError:
        return 0


def _start_loop(group: Path) -> None:
    """Start the throttling loop, unless it is already running or the group has no limit."""
    if _limit(group) is None:
        return
    # If the fork fails, the next use of the group tries again.
    with atomic_file.opened(group) as folder, suppress(BlockingIOError):
        if try_lock(folder):
            if (child := os.fork()) == 0:
                _daemon(group, folder)
            os.waitpid(child, 0)


def _end_limit(group: Path) -> None:
    """Remove the limit, wait for the throttling loop to exit, and resume the processes."""
    (group / LIMIT).unlink(missing_ok=True)
    with atomic_file.opened(group) as folder:
        lock(folder)
        for process in _members(group):  # the loop may have been killed
            _resume(process)


def _daemon(group: Path, locked_folder: int) -> None:
    try:
        os.setsid()
        if os.fork() == 0:
            os.chdir("/")
            null = os.open(os.devnull, os.O_RDWR)
            for stream in range(3):
                os.dup2(null, stream)
            os.dup2(locked_folder, 3)
            os.closerange(4, os.sysconf("SC_OPEN_MAX"))
            _guard(group)
    finally:
        os._exit(1)


def _guard(group: Path) -> None:
    """Keep the throttling loop running until the limit is removed."""
    while True:
        guard = os.getpid()
        if loop := os.fork():
            if os.waitpid(loop, 0)[1] == 0:
                return
            time.sleep(PERIOD_NS / 1e9)
        elif not _slow(group, guard):
            os._exit(0)


def _slow(group: Path, guard: int) -> bool:
    """Throttle the group until its limit is removed or the guard process dies.

    Return True if the guard process died.
    """
    # A previous loop may have been killed while the processes were stopped.
    stopped = {_file_name(process): process for process in _members(group)}
    try:
        _periods(group, guard, stopped)
    finally:
        for process in stopped.values():
            _resume(process)
    return _limit(group) is not None


def _periods(group: Path, guard: int, stopped: dict[str, Process]) -> None:
    """Run the throttling loop, keeping track of the stopped processes in `stopped`."""
    members = list(stopped.values())
    then, used, budget = time.monotonic_ns(), _cpu_ns(members), 0.0
    while (percent := _limit(group)) is not None and os.getppid() == guard:
        known, members = {process.pid for process in members}, _members(group)
        # Ignore CPU time that a process used before it joined, unless a member forked it.
        used += _cpu_ns([one for one in members if not known & {one.pid, one.parent}])
        used = min(used, _cpu_ns(members))  # the total drops when a process leaves
        for process in members:
            if _file_name(process) in stopped and process.state not in "TtZ":
                # Either it was resumed or our SIGSTOP is still pending. Avoid sending a second one.
                _resume(stopped.pop(_file_name(process)))
        share, end, was_stopped = percent / 100, time.monotonic_ns() + PERIOD_NS, False
        while (now := time.monotonic_ns()) < end:
            # The CPU time of a child that just exited only shows up in the next period.
            total = max(used, _cpu_ns(members))
            budget += (now - then) * share - (total - used)
            budget = max(min(budget, SLICE_NS * share), -MAX_STOPPED_PERIODS * PERIOD_NS * share)
            then, used = now, total
            if budget < 0:
                _stop(members, stopped)
                was_stopped = True
            while budget >= 0 and stopped:
                _resume(stopped.popitem()[1])
            time.sleep(max(SLICE_NS, min(-budget / share, end - now)) / 1e9)
        if was_stopped:
            os.truncate(group / THROTTLED, _throttled(group) + 1)


def _stop(members: list[Process], stopped: dict[str, Process]) -> None:
    for process in members:
        if _file_name(process) not in stopped:
            process.send(signal.SIGSTOP)
            stopped[_file_name(process)] = process
