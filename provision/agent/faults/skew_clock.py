"""Step the wall clock of a host's programs, or of one program or client.

The fault is injected repeatedly, which is how it reaches the processes that start later. A new
fault replaces those that it would hide completely. If a program is skewed after its whole host, the
newer fault sets its clock.
"""

import os
import subprocess
import sys
import time
from collections.abc import Iterator

from cgroups import processes
from cgroups.processes import Process
from faultline_common.protocol.messages import Message
from provision.agent.fault_records import Record, Records
from provision.agent.faults import vdso
from provision.agent.faults.clock_code import ClockStep
from provision.agent.faults.fault import Fault
from provision.agent.faults.program_faults import running_clients
from provision.agent.programs import process_tree, supervisord
from provision.agent.protocol import Request
from provision.agent.traits import Trait

#: The word count's program that carries out `fab` commands. Only a fault that names it skews it.
COMMAND_SERVER = "commands"
#: A program that answers each line of input with the wall clock's distance from the monotonic
#: clock, and with the time that reading a clock takes, both in seconds.
PROBE = """
import sys, time, timeit
for _ in sys.stdin:
    read_seconds = min(timeit.repeat(time.time, number=1000, repeat=10)) / 1000
    print(time.time() - time.monotonic(), read_seconds, flush=True)
"""
PROBE_SECONDS = 60
#: Healing looks again after any change, because a process may have forked just before it.
HEAL_PASSES = 5


class SkewClock(Fault):
    """Set the clock of the record's target forward by `step_seconds`, which may be negative."""

    step_seconds: float

    def validate(self) -> None:
        if (machine := os.uname().machine) != "x86_64":
            raise OSError(
                f"Clocks can only be skewed on x86-64, but this host is {machine}. Use a host with"
                " an Intel or AMD processor."
            )

    def replaces(self, folder: str, fault_id: str, target: str, active: Record) -> bool:
        if target != fault_id:  # the new fault is on one process
            return active.target == target
        if active.target == active.id:
            return True

        programs = [program["name"] for program in supervisord.programs(folder)]
        return active.target in programs and covers(fault_id, target, active.target)

    def inject(self, folder: str, record: Record) -> None:
        _set_clocks(folder, _skews(folder))

    def heal(self, folder: str, record: Record) -> None:
        other_skews = [other for other in _skews(folder) if other.id != record.id]
        try:
            for _ in range(HEAL_PASSES):
                if not _set_clocks(folder, other_skews):
                    return
        except OSError:
            if not record.has_expired:  # after the deadline, a patch no longer changes the time
                raise


def covers(fault_id: str, target: str, program: str) -> bool:
    """Return True if a clock fault with this ID and target affects one of the host's programs."""
    is_on_whole_host = target == fault_id
    return program != COMMAND_SERVER if is_on_whole_host else program == target


def _skews(folder: str) -> list[Record]:
    """Return the active faults that skew clocks, oldest first."""
    records = [record for record in Records(folder).all() if not record.has_expired]
    return [record for record in records if Trait.SKEWS_CLOCK in record.traits]


def _set_clocks(folder: str, skews: list[Record]) -> bool:
    """Give every process the clock that it should have, and return True if any clock changed.

    Raises OSError if some clock cannot be changed, but only after setting all the others.
    """
    has_changed = False
    errors = []
    for program, process, skew in _members(folder, skews):
        try:
            has_changed |= _set_clock(process, skew)
        except OSError as error:
            errors.append(_explain(program, process, error))

    if errors:
        raise OSError(errors[0])
    return has_changed


def _set_clock(process: Process, skew: Record | None) -> bool:
    """Apply a fault's step to a process, or remove any step. Return True if its clock changed."""
    if skew:
        return vdso.set_step(process, _step_of(skew))

    try:
        is_real = vdso.has_step(process, None)
    except PermissionError:  # we cannot have patched a process that we may not even read
        return False
    return not is_real and vdso.set_step(process, None)


def _step_of(skew: Record) -> ClockStep:
    return ClockStep(skew.clock_step, skew.deadline)


def _members(folder: str, skews: list[Record]) -> Iterator[tuple[str, Process, Record | None]]:
    """Yield each process on the host, with its program's name and the fault that sets its clock."""
    running = [program for program in supervisord.programs(folder) if program["pid"]]

    for program in running:
        name = program["name"]
        tree = [processes.look(program["pid"]), *process_tree.descendants(program["pid"])]
        covering = [skew for skew in skews if covers(skew.id, skew.target, name)]
        newest = covering[-1] if covering else None
        yield from ((name, member, newest) for member in tree if not _is_part_of_agent(member))

    newest_by_target = {skew.target: skew for skew in skews}
    for name, parent in running_clients(folder).items():
        members = process_tree.descendants(parent.pid)
        yield from ((name, member, newest_by_target.get(name)) for member in members)


def _is_part_of_agent(process: Process) -> bool:
    """Return True for processes such as a reaper, whose deadlines and timestamps must be real."""
    match processes.command_line(process.pid):
        case [_python, "-I", "-m", module, *_]:
            return module.startswith("provision.agent.")
    return False


def _explain(program: str, process: Process, error: OSError) -> str:
    problem = f"Cannot change the clock of {program}'s {process_tree.named([process])}."
    if isinstance(error, PermissionError):
        return (
            f"{problem} The host does not allow it to be traced. Provision the cluster as root, and"
            " detach any debugger. A container also needs the SYS_PTRACE capability."
        )
    return f"{problem} {error.strerror or error}."


class SkewMeasurement(Message):
    """See `SkewedClock` in faultline/cluster/faults/fault_results.py."""

    processes: int
    seconds: float
    read_ns: float
    normal_read_ns: float


class MeasureSkew(Request[SkewMeasurement]):
    """Count the processes that have a fault's step, and try the same step on a test process."""

    id: str
    step_seconds: float

    def run(self, folder: str) -> SkewMeasurement:
        skewed = [
            process
            for _, process, skew in _members(folder, _skews(folder))
            if skew and skew.id == self.id and vdso.has_step(process, _step_of(skew))
        ]

        command = [sys.executable, "-I", "-S", "-c", PROBE]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, bufsize=0) as probe:
            normal_distance, normal_read_seconds = _ask(probe)
            step = ClockStep(self.step_seconds, deadline=time.time() + PROBE_SECONDS)
            vdso.set_step(processes.look(probe.pid), step)
            distance, read_seconds = _ask(probe)

        return SkewMeasurement(
            processes=len(skewed),
            seconds=round(distance - normal_distance, 3),
            read_ns=round(read_seconds * 1e9),
            normal_read_ns=round(normal_read_seconds * 1e9),
        )


def _ask(probe: "subprocess.Popen[bytes]") -> tuple[float, float]:
    assert probe.stdin and probe.stdout  # noqa: S101, PT018 - both are pipes
    probe.stdin.write(b"\n")
    distance, read_seconds = probe.stdout.readline().split()
    return float(distance), float(read_seconds)
