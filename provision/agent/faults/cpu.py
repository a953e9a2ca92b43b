"""Limit a program's CPU time through its cgroup, and measure the effect."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import ClassVar, NotRequired, TypedDict

from cgroups import processes
from cgroups.detect import hierarchy
from cgroups.hierarchy import GroupError, Hierarchy
from cgroups.probe import probe
from provision.agent.faults.fault import Fault
from provision.agent.programs import process_tree, supervisord
from provision.agent.protocol import Request
from provision.agent.records.records import Record


class LimitCpu(Fault):
    """Limit a cgroup to a percentage of one core. The limit survives program restarts."""

    inherits: ClassVar[bool] = True

    group: str
    percent: float

    def prepare(self, folder: str) -> float | None:
        with _groups() as groups:
            return groups.limit(self.group)

    def inject(self, folder: str, record: Record) -> None:
        with _groups() as groups:
            groups.set_limit(self.group, self.percent)

    def heal(self, folder: str, record: Record) -> None:
        with _groups() as groups:
            groups.set_limit(self.group, record.before)


class CpuShare(TypedDict):
    """The result of a CPU measurement, with the fields of `cgroups.probe.Measurement`.

    `escaped` lists any of the program's processes that are outside its cgroup.
    """

    seconds: float
    share: float
    others: float
    limit: float | None
    throttled: int
    escaped: str
    idle: NotRequired[float]  # older agents do not report this


class MeasureCpu(Request[CpuShare]):
    """Measure how much CPU time is available to a program's cgroup under load."""

    program: str
    group: str

    def run(self, folder: str) -> CpuShare:
        members = []
        with suppress(OSError):  # a group can be limited while supervisord is down
            members = process_tree.of(supervisord.main_process(folder, self.program)).members()
        with _groups() as groups:
            found = probe(groups, self.group)
            inside = {*found.pids, *groups.pids(self.group)}
        # A process may be absent from the cgroup simply because it has exited.
        outside = [one for one in members if one.pid not in inside]
        escaped = [one for one in outside if processes.find(one.pid, one.start).is_alive]
        return CpuShare(
            seconds=found.seconds, share=found.share, others=found.others, limit=found.limit,
            throttled=found.throttled, escaped=process_tree.named(escaped), idle=found.idle,
        )  # fmt: skip


@contextmanager
def _groups() -> Iterator[Hierarchy]:
    try:
        yield hierarchy()
    except GroupError as error:
        raise OSError(str(error)) from None
