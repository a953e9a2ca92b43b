"""Limit a program's CPU time through its cgroup, and measure the effect."""

import math
import os
from contextlib import suppress
from typing import ClassVar

from cgroups import processes
from cgroups.cpu_share import probe
from cgroups.detect import hierarchy
from cgroups.hierarchy import Hierarchy
from faultline_common.protocol.messages import Message
from provision.agent.fault_records import Record
from provision.agent.faults.fault import Fault
from provision.agent.programs import process_tree, supervisord
from provision.agent.protocol import Request


class LimitCpu(Fault):
    """Limit a cgroup to a percentage of one core. The limit survives program restarts."""

    inherits: ClassVar[bool] = True

    group: str
    percent: float

    def validate(self) -> None:
        hierarchy().validate_limit(self.group, self.percent)

    def prepare(self, folder: str) -> float | None:
        return hierarchy().limit(self.group)

    def inject(self, folder: str, record: Record) -> None:
        hierarchy().set_limit(self.group, self.percent)

    def heal(self, folder: str, record: Record) -> None:
        hierarchy().set_limit(self.group, record.before)

    def clean_up_after_reboot(self, folder: str, record: Record) -> None:
        # Emulated cgroups are ordinary files. Real ones are gone, and healing would recreate them.
        if hierarchy().limit(self.group) is not None:
            self.heal(folder, record)

    def check(self, folder: str, record: Record) -> str:
        groups = hierarchy()
        limit = groups.limit(self.group)
        if limit is None or not groups.is_enforced(self.group):
            return "its CPU limit was removed"
        if not math.isclose(limit, self.percent, rel_tol=0.01):
            return f"its CPU limit was changed to {limit:g}%"
        if self._has_left_group(groups, folder, record.target):
            return "the process left its cgroup"
        return ""

    def _has_left_group(self, groups: Hierarchy, folder: str, program: str) -> bool:
        """Return True if a program is running, but none of its processes are in the cgroup."""
        if self._contains_program(groups):
            return False

        main = supervisord.main_process(folder, program)
        if not _is_up(main):
            return False

        # Look again, because the program may have just joined the cgroup. It may also have just
        # exited, which removes a process from its cgroup too.
        is_outside = main.pid not in groups.pids(self.group)
        return is_outside and _is_up(main)

    def _contains_program(self, groups: Hierarchy) -> bool:
        """Return True if the cgroup contains a process other than the program's reaper."""
        return any(not process_tree.is_reaper(pid) for pid in groups.pids(self.group))


def _is_up(main: processes.Process) -> bool:
    """Return True if a process is past the steps that join the cgroup, and is not exiting."""
    words = processes.command_line(main.pid)
    if not any(words):  # a process loses its command line as soon as it starts to exit
        return False

    is_fresh_fork = words == processes.command_line(main.parent)
    is_launcher = any(word == "cgroups" or word.startswith("provision.agent.") for word in words)
    return not (is_fresh_fork or is_launcher or process_tree.is_reaper(main.pid))


class CpuShare(Message):
    """The result of a CPU measurement, with the fields of `cgroups.cpu_share.Measurement`.

    `escaped` lists any of the program's processes that are outside its cgroup.
    """

    seconds: float
    share: float
    others: float
    limit: float | None
    throttled: int
    escaped: str
    idle: float


class MeasureCpu(Request[CpuShare]):
    """Measure how much CPU time is available to a program's cgroup under load."""

    program: str
    group: str

    def run(self, folder: str) -> CpuShare:
        members = []
        with suppress(OSError):  # a group can be limited while supervisord is down
            main = supervisord.main_process(folder, self.program)
            members = process_tree.of(main).members()

        groups = hierarchy()
        measurement = probe(groups, self.group)

        # A live process has escaped if it was outside the group before and after the measurement.
        pids_before = measurement.pids
        pids_after = groups.pids(self.group)
        pids_in_group = {*pids_before, *pids_after}
        outside = [member for member in members if member.pid not in pids_in_group]
        escaped = process_tree.still_alive(outside)

        return CpuShare(
            seconds=measurement.seconds,
            share=measurement.share,
            others=measurement.others,
            limit=measurement.limit,
            throttled=measurement.throttled,
            escaped=process_tree.named(escaped),
            idle=measurement.idle,
        )


class CountCores(Request[int]):
    """Count the processor cores that this host's programs may use."""

    def run(self, folder: str) -> int:
        return len(os.sched_getaffinity(0))
