"""Limit a program's CPU time through its cgroup, and measure the effect."""

import math
from contextlib import suppress
from typing import ClassVar, NotRequired, TypedDict

from cgroups import processes
from cgroups.cpu_share import probe
from cgroups.detect import hierarchy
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
        if (limit := groups.limit(self.group)) is None or not groups.is_enforced(self.group):
            return "its CPU limit was removed"
        if not math.isclose(limit, self.percent, rel_tol=0.01):
            return f"its CPU limit was changed to {limit:g}%"
        if not all(map(process_tree.is_reaper, groups.pids(self.group))):
            return ""
        main = supervisord.main_process(folder, record.target)
        if not _has_started(main) or main.pid in groups.pids(self.group):
            return ""
        # Like an exited process, one that is still exiting has no command line.
        return "the process left its cgroup" if _has_started(main) else ""


def _has_started(main: processes.Process) -> bool:
    """Return True if a process runs its program, rather than the steps that join the cgroup."""
    words = processes.command_line(main.pid)
    is_fork = words == processes.command_line(main.parent)
    is_launcher = any(word == "cgroups" or word.startswith("provision.agent.") for word in words)
    return any(words) and not (is_fork or is_launcher or process_tree.is_reaper(main.pid))


class CpuShare(TypedDict):
    """The result of a CPU measurement, with the fields of `cgroups.cpu_share.Measurement`.

    `escaped` lists any of the program's processes that are outside its cgroup.
    """

    seconds: float
    share: float
    others: float
    limit: float | None
    throttled: int
    escaped: str
    idle: NotRequired[float]


class MeasureCpu(Request[CpuShare]):
    """Measure how much CPU time is available to a program's cgroup under load."""

    program: str
    group: str

    def run(self, folder: str) -> CpuShare:
        members = []
        with suppress(OSError):  # a group can be limited while supervisord is down
            members = process_tree.of(supervisord.main_process(folder, self.program)).members()
        groups = hierarchy()
        found = probe(groups, self.group)
        inside = {*found.pids, *groups.pids(self.group)}
        # A process may be absent from the cgroup simply because it has exited.
        outside = [one for one in members if one.pid not in inside]
        escaped = [one for one in outside if processes.find(one.pid, one.start).is_alive]
        return CpuShare(
            seconds=found.seconds, share=found.share, others=found.others, limit=found.limit,
            throttled=found.throttled, escaped=process_tree.named(escaped), idle=found.idle,
        )  # fmt: skip
