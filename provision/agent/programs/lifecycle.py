"""Start and stop programs. This is the only module that decides whether a program should run.

A program should be running unless it was stopped by a fault (`stop`, `kill --for` or a power cut).
If several faults apply, it stays stopped until all of them are healed. When `fab restart` or `fab
provision` starts a program, these faults are cleared so that the fault records stay accurate.
A custom fault is never cleared in this way, because only its own command can heal it.

supervisord restarts any program that it did not stop itself, and it always stops a program with
SIGTERM. To kill a program and keep it down, we therefore pause supervisord's child process until
supervisord has accepted the request. A paused process can neither exit nor handle SIGTERM.
"""

import os
import signal
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from cgroups import processes
from faultline_common.waiting import Deadline, attempts
from provision.agent import history, lifeline, stalled_disk, system_commands
from provision.agent.fault_records import Record, Records
from provision.agent.programs import deferral, process_tree, supervisord
from provision.agent.programs.capture import unstamped
from provision.agent.programs.process_tree import ProcessTree
from provision.agent.protocol import Request
from provision.agent.traits import Trait

POLL_SECONDS = 0.01
START_POLL_SECONDS = 0.05
#: The longest that a stop can take. supervisord gives Redis four minutes to save its data.
LONGEST_STOP_SECONDS = 300
#: How long to wait for a reaper, which may be throttled, before we kill its program ourselves.
PATIENCE_SECONDS = process_tree.STOP_SECONDS + 1
ALL_PROGRAMS = "*"
#: How much of a log `ReadOutput` reads.
OUTPUT_BYTES = 1 << 14


class StartPrograms(Request[None]):
    """Start programs, clearing any faults that prevent them from running.

    The request completes once the programs listed in `awaited` are up.
    """

    names: Sequence[str]
    awaited: Sequence[str] = ()

    def run(self, folder: str) -> None:
        names = {supervisord.short_name(name) for name in self.names}
        records = Records(folder)
        with records.lock():
            # A fault from before a reboot has already ended, so we must not log its end as now.
            current_faults = [record for record in records.all() if not record.predates_boot]
            blocking_faults = [
                record
                for record in current_faults
                if kept_down_by(record) in names and not record.is_custom
            ]

            # Stop watching them first, or their timers would report that they have vanished.
            for record in blocking_faults:
                records.unwatch(record)

            start(folder, names, ending=[record.id for record in blocking_faults])
            for record in blocking_faults:
                records.close(record)

        for name in self.awaited:
            await_start(folder, name)

    def timeout(self) -> float:
        return LONGEST_STOP_SECONDS


class DeferPrograms(Request[None]):
    """Defer each named program for at most the given number of seconds. Use 0 to release it."""

    seconds: Mapping[str, float]

    def run(self, folder: str) -> None:
        for name, seconds in self.seconds.items():
            deferral.defer(folder, name, seconds)


class RestartPrograms(Request[None]):
    """Restart programs. If `empty` is set, delete their logs and data while they are down.

    If the restart counts as a fault, `log` has its entries. Their times are filled in here.
    """

    names: Sequence[str]
    awaited: Sequence[str] = ()
    empty: bool = False
    stop_group: str = ""  # a supervisord group to stop as well, without starting it again
    deferrals: Mapping[str, float] | None = None  # see DeferPrograms
    log: Sequence[history.FaultEntry] = ()

    @lifeline.detached()  # or a lost connection could leave the programs stopped
    def run(self, folder: str) -> None:
        require_power(folder)
        began = time.time()

        to_stop = [*_programs_in_group(folder, self.stop_group), *self.names]
        with stalled_disk.lifted(folder):
            if self.empty:
                stop(folder, to_stop, kill=True)  # they need not save what we are about to delete
                for name in self.names:
                    _delete_data(folder, name)
            else:
                stop(folder, to_stop)
            stalled_disk.end_all(folder)  # or the programs could not become ready

        DeferPrograms(seconds=self.deferrals or {}).run(folder)
        StartPrograms(names=self.names, awaited=self.awaited).run(folder)

        for entry in self.log:
            history.add(folder, entry | {"began": began, "ended": time.time()})

    def timeout(self) -> float:
        return LONGEST_STOP_SECONDS


class KillPrograms(Request[None]):
    """Kill programs, and keep them down until another request starts them.

    This is separate from `RestartPrograms` so that the programs can be down on every host before
    any of them restarts.
    """

    names: Sequence[str]

    def run(self, folder: str) -> None:
        with stalled_disk.lifted(folder):
            stop(folder, self.names, kill=True)


class ReadOutput(Request[str]):
    """Return the end of what a program has printed since it was last started on request."""

    program: str

    def run(self, folder: str) -> str:
        offset = 0
        with suppress(OSError, ValueError):
            offset = int(Path(log_offset_file(folder, self.program)).read_text())

        with suppress(OSError), open(f"{folder}/log/{self.program}.log", "rb") as log:
            end = log.seek(0, os.SEEK_END)
            if offset > end:  # the log has been rotated
                offset = 0
            log.seek(max(offset, end - OUTPUT_BYTES))
            return unstamped(log.read(OUTPUT_BYTES).decode(errors="replace"))
        return ""


def _programs_in_group(folder: str, group: str) -> list[str]:
    programs = supervisord.programs(folder)
    return [program["name"] for program in programs if program["group"] == group]


def kept_down_by(record: Record) -> str:
    """Return the name of the program that must stay stopped while a fault is active.

    Return ALL_PROGRAMS for a power cut, or "" if there is no such program.
    """
    if Trait.POWERS_OFF in record.traits:
        return ALL_PROGRAMS
    return record.target if Trait.KEEPS_DOWN in record.traits else ""


def require_power(folder: str) -> None:
    """Raise OSError if a power cut is active."""
    if any(kept_down_by(record) == ALL_PROGRAMS for record in Records(folder).all()):
        raise OSError("The host is powered off. Run `fab power-on` first.")


def start(folder: str, names: Collection[str], ending: Collection[str] = ()) -> None:
    """Start the given programs, skipping any that are stopped because of an active fault.

    `ending` lists the IDs of faults to ignore because they are being healed.
    """
    # A custom fault lasts until its heal command has succeeded, which may be after its deadline.
    active_faults = [
        record for record in Records(folder).all() if record.is_custom or not record.has_expired
    ]
    remaining_faults = [record for record in active_faults if record.id not in ending]
    kept_down = {kept_down_by(record) for record in remaining_faults}
    if ALL_PROGRAMS in kept_down:
        return

    to_start = {supervisord.short_name(name) for name in names} - kept_down
    if not to_start:
        return

    for program in supervisord.programs(folder):
        if program["name"] in to_start:
            _start_now(folder, program)


def _start_now(folder: str, program: supervisord.ProgramInfo) -> None:
    """Start a program, whichever state it is in."""
    name = program["name"]
    state = program["statename"]
    if state == "STOPPING":  # supervisord would ignore the start
        _await_end_of_stop(folder, name)
    elif state == "BACKOFF":  # supervisord would wait out a delay that keeps growing
        stop(folder, [name])

    if state not in supervisord.UP_STATES:
        _save_log_offset(folder, name)
    supervisord.start(folder, program)


def _save_log_offset(folder: str, name: str) -> None:
    with suppress(OSError):  # the log may be missing, or the disk full
        size = os.path.getsize(f"{folder}/log/{name}.log")
        Path(log_offset_file(folder, name)).write_text(str(size))


def log_offset_file(folder: str, name: str) -> str:
    """Return the file that records the size of a program's log when it was last started on request.

    Earlier output may come from another version of the program, so diagnoses must ignore it.
    """
    return f"{folder}/run/{name}.log-offset"


def await_start(folder: str, name: str, is_ready: Callable[[], bool] = lambda: False) -> None:
    """Wait until a newly started program is ready, or has been up for a second.

    Raises OSError if it exits first.
    """
    for _ in attempts(process_tree.EFFECT_SECONDS, START_POLL_SECONDS):
        state = supervisord.info(folder, name)["statename"]
        if state in ("BACKOFF", "FATAL"):
            raise OSError(f"{name} exited right after it started. Run `fab logs` to see why.")
        if state != "STARTING" or is_ready():
            return
    raise TimeoutError(f"{name} is still starting. Try again later.")


def stop(folder: str, names: Collection[str], *, kill: bool = False) -> None:
    """Stop programs without a restart, and wait for them to exit. If `kill` is set, use SIGKILL."""
    if kill:
        _kill(folder, names)
    for name in names:
        request_stop(folder, name)
    for name in names:
        await_stop(folder, name, kill=kill)


def request_stop(folder: str, name: str) -> None:
    """Ask supervisord to send SIGTERM to a program and not restart it."""
    while True:
        program = supervisord.info(folder, name)
        if program["statename"] in ("STOPPED", "STOPPING", "FATAL", "UNKNOWN"):
            return
        if supervisord.stop(folder, program):
            return
        # supervisord rejects the request while the program is waiting to be restarted.
        time.sleep(POLL_SECONDS)


def await_stop(folder: str, name: str, *, kill: bool) -> None:
    """Wait for a program that supervisord is stopping to exit.

    If `kill` is set, kill the program at once. A program that runs under a reaper is also killed if
    it is still stopping after PATIENCE_SECONDS.
    """
    deadline = Deadline(PATIENCE_SECONDS)
    has_resent_sigterm = False
    while (program := supervisord.info(folder, name))["statename"] == "STOPPING":
        pid = program["pid"]
        reaper_is_late = deadline.has_passed and process_tree.is_reaper(pid)

        if kill or reaper_is_late:
            process_tree.kill_program(process_tree.main_process(pid), with_children=True)
        elif not has_resent_sigterm:  # a program that was just starting can miss the first SIGTERM
            has_resent_sigterm = _resend_sigterm(pid)

        time.sleep(POLL_SECONDS)


def _resend_sigterm(pid: int) -> bool:
    """Send SIGTERM to a child of supervisord again. Return False if it is too early for that.

    The signal is lost if it arrives after supervisord's fork, but before the child's exec.
    """
    child = processes.look(pid)
    has_executed = processes.command_line(child.pid) != processes.command_line(child.parent)
    if not has_executed:
        return False

    child.send(signal.SIGTERM)
    ProcessTree(child, with_top=True).resume()  # it cannot exit while paused
    return True


def resume_reaper(folder: str, name: str) -> None:
    """Resume a program's reaper, in case an interrupted kill left it paused."""
    for program in supervisord.programs(folder):
        if program["name"] == name and process_tree.is_reaper(program["pid"]):
            processes.look(program["pid"]).send(signal.SIGCONT)


def _await_end_of_stop(folder: str, name: str) -> None:
    for _ in attempts(process_tree.EFFECT_SECONDS, POLL_SECONDS):
        if supervisord.info(folder, name)["statename"] != "STOPPING":
            return
    raise TimeoutError(f"{name} is still stopping. Try again later.")


def _kill(folder: str, names: Collection[str]) -> None:
    """Kill programs so that supervisord does not restart them.

    supervisord only sees a program exit when its reaper does. We therefore keep the reaper paused
    until the program is dead and supervisord has been told to stop it.
    """
    unique_names = list(dict.fromkeys(names))
    reapers = _reapers_by_name(folder, names)
    with _reapers_paused_for_kill(reapers.values()):
        for name in unique_names:
            if name in reapers:
                ProcessTree(reapers[name], with_top=False).kill()
                request_stop(folder, name)
            else:
                _kill_without_reaper(folder, name)

    for reaper in reapers.values():
        ProcessTree(reaper, with_top=False).await_exit()


@contextmanager
def _reapers_paused_for_kill(reapers: Collection[processes.Process]) -> Iterator[None]:
    """Pause reapers during the block, and tell them that their programs are about to be killed.

    They are all told first, because one program may exit when another one dies.
    """
    try:
        for reaper in reapers:
            process_tree.pause_alone(reaper)
            reaper.send(process_tree.KILL_PROGRAM)
        yield
    finally:
        for reaper in reapers:
            reaper.send(signal.SIGCONT)


def _reapers_by_name(folder: str, names: Collection[str]) -> dict[str, processes.Process]:
    """Return the reaper of each named program that is running under one."""
    tops = {name: processes.look(supervisord.info(folder, name)["pid"]) for name in names}
    return {name: top for name, top in tops.items() if process_tree.is_reaper(top.pid)}


def _kill_without_reaper(folder: str, name: str) -> None:
    """Kill a program that has no reaper, so that supervisord does not restart it.

    The program is paused while we tell supervisord to stop it, and is killed straight afterwards.
    """
    program = supervisord.info(folder, name)
    tree = ProcessTree(processes.look(program["pid"]), with_top=True)
    members = tree.members()
    for member in members:
        member.send(signal.SIGSTOP)

    supervisord.stop(folder, program)  # a paused program cannot act on the SIGTERM

    # The program may have forked after we listed its processes.
    late_children = processes.children(tree.top.pid)
    tree.kill(known_members=members + late_children)


def _delete_data(folder: str, name: str) -> None:
    """Delete a program's logs and data."""
    for log in Path(folder, "log").glob(f"{name}.log*"):
        log.unlink()
    Path(log_offset_file(folder, name)).unlink(missing_ok=True)

    data = f"{folder}/programs/{name}"
    owner = os.stat(data)
    system_commands.empty_folder(data, owner.st_uid, owner.st_gid)
    history.damage_marker(folder, name).unlink(missing_ok=True)
