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
from typing import NoReturn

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
NOT_RUNNING = "TtZ"  # the states of a process that is stopped, stopped by a debugger, or a zombie


class Signals(Hierarchy):
    """A substitute for cgroups, built from plain directories and signals.

    Raises GroupError if the top-level directory belongs to another user.
    """

    def __init__(self, root: Path | None = None) -> None:
        super().__init__(root or _default_root())
        self._require_ownership()

    def create(self, group: str) -> Path:
        self.root.mkdir(mode=0o700, exist_ok=True)
        self._require_ownership()
        return super().create(group)

    def _require_ownership(self) -> None:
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
        if not process.start:  # there is no such process
            raise GroupError(f"Cannot move process {pid} to {path}: {os.strerror(errno.ESRCH)}")
        (path / _file_name(process)).touch()

    def throttled(self, group: str) -> int:
        return _throttled(self.path(group))

    def _pids(self, path: Path) -> list[int]:
        return [process.pid for process in _members(path) if process.is_alive]

    def _rmdir(self, path: Path) -> None:
        """Remove a group's files and its directory. Like the kernel, refuse if it has members."""
        if self._pids(path):
            raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))

        _end_limit(path)
        for entry in os.scandir(path):
            if not entry.is_dir():
                os.unlink(entry)
        path.rmdir()

        with suppress(OSError):  # the root may still contain other groups
            self.root.rmdir()


def _default_root() -> Path:
    if os.access("/run", os.W_OK):
        return Path("/run/faultline-cpu")
    return Path(f"/tmp/faultline-cpu-{os.geteuid()}")  # noqa: S108 - its owner is checked


def _file_name(process: Process) -> str:
    return f"{process.pid}-{process.start}"


def _members(group: Path) -> list[Process]:
    """Return a group's members, after adding new child processes and dropping stale entries."""
    to_visit = _member_files(group)
    seen = set(to_visit)
    members = []
    while to_visit:
        file_name = to_visit.pop()
        process = _process_named_by(file_name)
        if process is None:
            (group / file_name).unlink(missing_ok=True)
            continue
        members.append(process)

        # Children join their parent's group.
        child_files = {_file_name(child) for child in processes.children(process.pid)}
        for child_file in child_files - seen:
            (group / child_file).touch()
            seen.add(child_file)
            to_visit.append(child_file)
    return members


def _process_named_by(file_name: str) -> Process | None:
    """Return the process of a PID-START file, or None if it is gone or its PID has been reused."""
    pid, _, _start_time = file_name.partition("-")
    process = processes.look(int(pid))
    return process if _file_name(process) == file_name else None


def _member_files(group: Path) -> list[str]:
    """Return the names of a group's PID-START files."""
    try:
        return [name for name in os.listdir(group) if name[0].isdigit()]
    except FileNotFoundError:
        return []


def _cpu_ns(group: list[Process]) -> int:
    """Return the total CPU time used by a group's processes and their exited children."""
    return sum(processes.cpu_ns(process.pid) + process.waited_ns for process in group)


def _resume(process: Process) -> None:
    """Resume a process that we stopped, unless another program has also stopped it.

    We can detect the other program's SIGSTOP because it stays pending while the process is stopped.
    """
    is_stopped = processes.look(process.pid).state == "T"
    if is_stopped and processes.has_signal(process.pid, "ShdPnd", signal.SIGSTOP):
        return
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

    with atomic_file.opened(group) as descriptor:
        # A running loop holds the lock on the group's directory.
        is_already_running = not try_lock(descriptor)
        if is_already_running:
            return

        with suppress(BlockingIOError):  # if the fork fails, the next use of the group tries again
            child = os.fork()
            if child == 0:
                _start_guard_and_exit(group, descriptor)
            # The child exits at once. It leaves behind a daemon, which inherits our lock.
            os.waitpid(child, 0)


def _end_limit(group: Path) -> None:
    """Remove the limit, wait for the throttling loop to exit, and resume the processes."""
    (group / LIMIT).unlink(missing_ok=True)
    with atomic_file.opened(group) as folder:
        lock(folder)
        for process in _members(group):  # the loop may have been killed
            _resume(process)


def _start_guard_and_exit(group: Path, locked_folder: int) -> NoReturn:
    """Start the guard as a daemon, using a double fork. Call this in a newly forked child."""
    try:
        os.setsid()
        if os.fork() == 0:
            os.chdir("/")
            _close_files_except(locked_folder)
            _guard(group)
    finally:
        os._exit(1)  # neither process may return to the caller's code


def _close_files_except(descriptor: int) -> None:
    """Point the standard streams at /dev/null, move `descriptor` to 3, and close all the rest."""
    null = os.open(os.devnull, os.O_RDWR)
    for stream in range(3):
        os.dup2(null, stream)
    os.dup2(descriptor, 3)
    os.closerange(4, os.sysconf("SC_OPEN_MAX"))


def _guard(group: Path) -> None:
    """Keep a child process throttling the group until the group's limit is removed.

    The two processes protect each other. If the child is killed, the guard forks a new child. If
    the guard is killed, the child becomes the new guard.
    """
    while True:
        guard_pid = os.getpid()
        child_pid = os.fork()
        if child_pid == 0:
            _throttle_until_guard_dies(group, guard_pid)
            continue  # this child is now the guard

        _, status = os.waitpid(child_pid, 0)
        if status == 0:  # the limit was removed
            return
        time.sleep(PERIOD_NS / 1e9)  # the child was killed, so wait briefly and fork another


def _throttle_until_guard_dies(group: Path, guard_pid: int) -> None:
    """Throttle the group, and return if the guard dies. Exit if the limit is removed."""
    _Throttler(group).run(guard_pid)
    if _limit(group) is None:
        os._exit(0)


class _Throttler:
    """Stops and resumes a group's processes, to keep their CPU time within a budget."""

    def __init__(self, group: Path) -> None:
        self._group = group
        self._members = _members(group)
        #: The processes that we have stopped, by file name. At first, this includes every member,
        #: because a previous loop may have been killed while they were stopped.
        self._stopped = {_file_name(process): process for process in self._members}
        self._updated_ns = time.monotonic_ns()
        #: The members' total CPU time, as of `_updated_ns`.
        self._used_ns = _cpu_ns(self._members)
        #: How much more CPU time the members may use. It is negative while they are over budget.
        self._budget_ns = 0.0

    def run(self, guard_pid: int) -> None:
        """Throttle the group until its limit is removed or the guard dies, and then resume it."""
        try:
            while True:
                percent = _limit(self._group)
                if percent is None:
                    return
                if os.getppid() != guard_pid:  # the guard, our parent, has died
                    return

                self._refresh_members()
                self._forget_resumed_members()
                self._throttle_for_one_period(cores=percent / 100)
        finally:
            for process in self._stopped.values():
                _resume(process)

    def _refresh_members(self) -> None:
        """Look up the current members, and correct `_used_ns` for any that joined or left.

        `_used_ns` is the members' total CPU time at the last update. Without the correction, a
        change of members would distort how much CPU time the group seems to have used since then.
        """
        old_pids = {process.pid for process in self._members}
        self._members = _members(self._group)

        # Do not charge for the CPU time that a process used before it joined.
        newcomers = [process for process in self._members if _came_from_outside(process, old_pids)]
        self._used_ns += _cpu_ns(newcomers)

        # If a process has left, the total no longer includes its CPU time.
        self._used_ns = min(self._used_ns, _cpu_ns(self._members))

    def _forget_resumed_members(self) -> None:
        """Resume the members that we stopped but that are still running, so we can start over.

        Either someone else resumed such a process, or our SIGSTOP is still pending. A second
        SIGSTOP would then look as if it came from another program.
        """
        for process in self._members:
            name = _file_name(process)
            if name in self._stopped and process.state not in NOT_RUNNING:
                _resume(self._stopped.pop(name))

    def _throttle_for_one_period(self, cores: float) -> None:
        """Hold the members to `cores` (0.5 is half a core), and record whether we stopped them."""
        end = time.monotonic_ns() + PERIOD_NS
        was_throttled = False
        while (now := time.monotonic_ns()) < end:
            self._update_budget(now, cores)
            if self._budget_ns < 0:
                self._stop_all()
                was_throttled = True
            else:
                self._resume_all()

            self._sleep_until_next_update(cores, period_left_ns=end - now)

        if was_throttled:
            _count_throttled_period(self._group)

    def _sleep_until_next_update(self, cores: float, period_left_ns: int) -> None:
        """Sleep until the group is back within budget or the period ends, but at least SLICE_NS."""
        debt_ns = -self._budget_ns
        until_repaid_ns = debt_ns / cores
        sleep_ns = min(until_repaid_ns, period_left_ns)
        time.sleep(max(SLICE_NS, sleep_ns) / 1e9)

    def _update_budget(self, now: int, cores: float) -> None:
        """Add the CPU time earned since the last update, and subtract the CPU time spent."""
        # Never let the total fall. It dips when a child exits, because we only add the child's CPU
        # time to its parent's in the next period.
        used_ns = max(self._used_ns, _cpu_ns(self._members))
        spent_ns = used_ns - self._used_ns
        earned_ns = (now - self._updated_ns) * cores
        self._budget_ns += earned_ns - spent_ns

        # An idle group must not save up for a burst, and a busy one must not stay stopped forever.
        largest_credit_ns = SLICE_NS * cores
        largest_debt_ns = MAX_STOPPED_PERIODS * PERIOD_NS * cores
        self._budget_ns = min(self._budget_ns, largest_credit_ns)
        self._budget_ns = max(self._budget_ns, -largest_debt_ns)

        self._updated_ns = now
        self._used_ns = used_ns

    def _stop_all(self) -> None:
        for process in self._members:
            name = _file_name(process)
            if name not in self._stopped:
                process.send(signal.SIGSTOP)
                self._stopped[name] = process

    def _resume_all(self) -> None:
        while self._stopped:
            _, process = self._stopped.popitem()
            _resume(process)


def _came_from_outside(process: Process, member_pids: set[int]) -> bool:
    """Return True if a process is neither one of the known members nor a child of one.

    A member's child starts inside the group, so all of its CPU time counts against the group.
    """
    return process.pid not in member_pids and process.parent not in member_pids


def _count_throttled_period(group: Path) -> None:
    """Add one to the group's counter, which is the size of its THROTTLED file."""
    os.truncate(group / THROTTLED, _throttled(group) + 1)
