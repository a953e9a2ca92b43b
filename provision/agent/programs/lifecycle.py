"""Start and stop programs. This is the only module that decides whether a program should run.

A program should be running unless it was stopped by a fault (`stop`, `kill --for` or a power cut).
If several faults apply, it stays stopped until all of them are healed. When `fab restart` or `fab
provision` starts a program, these faults are cleared so that the fault records stay accurate.

supervisord restarts any program that it did not stop itself, and it always stops a program with
SIGTERM. To kill a program and keep it down, we therefore pause supervisord's child process until
supervisord has accepted the request. A paused process can neither exit nor handle SIGTERM.
"""

import os
import signal
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from cgroups import processes
from faultline_common.waiting import attempts
from provision.agent.fault_records import Record, Records
from provision.agent.programs import process_tree, supervisord
from provision.agent.programs.deferral import DeferPrograms
from provision.agent.programs.process_tree import ProcessTree
from provision.agent.protocol import Request

POLL_SECONDS = 0.01
#: The longest that a stop can take. supervisord gives Redis four minutes to save its data.
LONGEST_STOP_SECONDS = 300
#: How long to wait for a reaper, which may be throttled, before we kill its program ourselves.
PATIENCE_SECONDS = process_tree.STOP_SECONDS + 1
ALL_PROGRAMS = "*"


class StartPrograms(Request[None]):
    """Start programs, clearing any faults that prevent them from running.

    The request completes once the programs listed in `awaited` are up.
    """

    names: Sequence[str]
    awaited: Sequence[str] = ()

    def run(self, folder: str) -> None:
        with (records := Records(folder)).lock():
            names = set(map(supervisord.short_name, self.names))
            ending = [record for record in records.all() if kept_down_by(record) in names]
            for record in ending:
                records.unwatch(record)
            start(folder, names, [record.id for record in ending])
            for record in ending:
                records.close(record)
        for name in self.awaited:
            await_start(folder, name)

    def timeout(self) -> float:
        return LONGEST_STOP_SECONDS


class RestartPrograms(Request[None]):
    """Restart programs. If `empty` is set, delete their logs and data while they are down."""

    names: Sequence[str]
    awaited: Sequence[str] = ()
    empty: bool = False
    stop_group: str = ""  # a supervisord group to stop as well, without starting it again
    deferrals: Mapping[str, float] | None = None  # see DeferPrograms

    def run(self, folder: str) -> None:
        if ALL_PROGRAMS in map(kept_down_by, Records(folder).all()):
            raise OSError("The host is powered off. Run `fab power-on` first.")
        others = [p["name"] for p in supervisord.programs(folder) if p["group"] == self.stop_group]
        # There is no need to let a program save data that is about to be deleted.
        stop(folder, [*others, *self.names], kill=self.empty)
        for name in self.names if self.empty else ():
            _delete_data(folder, name)
        DeferPrograms(seconds=self.deferrals or {}).run(folder)
        StartPrograms(names=self.names, awaited=self.awaited).run(folder)

    def timeout(self) -> float:
        return LONGEST_STOP_SECONDS


class KillPrograms(Request[None]):
    """Kill programs, and keep them down until another request starts them.

    This is separate from `RestartPrograms` so that the programs can be down on every host before
    any of them restarts.
    """

    names: Sequence[str]

    def run(self, folder: str) -> None:
        stop(folder, self.names, kill=True)


def kept_down_by(record: Record) -> str:
    """Return the name of the program that must stay stopped while a fault is active.

    Return ALL_PROGRAMS for a power cut, or "" if there is no such program.
    """
    if record.fault == "power-cut":
        return ALL_PROGRAMS
    if record.effect["action"] == "KillClient":  # supervisord does not manage clients
        return ""
    return record.target if record.fault in ("stop", "stop-redis", "kill") else ""


def start(folder: str, names: Collection[str], ending: Collection[str] = ()) -> None:
    """Start the given programs, skipping any that are stopped because of an active fault.

    `ending` lists the IDs of faults to ignore because they are being healed.
    """
    active = [one for one in Records(folder).all() if one.seconds_left and one.id not in ending]
    kept_down = set(map(kept_down_by, active))
    wanted = set() if ALL_PROGRAMS in kept_down else set(map(supervisord.short_name, names))
    for program in supervisord.programs(folder) if wanted - kept_down else ():
        if program["name"] in wanted - kept_down:
            if program["statename"] == "STOPPING":  # supervisord would ignore the start
                _leave_state(folder, program["name"], "STOPPING")
            if program["statename"] == "BACKOFF":  # it would wait out a delay that keeps growing
                stop(folder, [program["name"]])
            if program["statename"] not in ("STARTING", "RUNNING"):
                with suppress(OSError):  # the log may be missing, or the disk full
                    size = os.path.getsize(f"{folder}/log/{program['name']}.log")
                    Path(log_offset_file(folder, program["name"])).write_text(str(size))
            supervisord.start(folder, program)


def log_offset_file(folder: str, name: str) -> str:
    """Return the file that records the size of a program's log when it was last started on request.

    Earlier output may come from another version of the program, so diagnoses must ignore it.
    """
    return f"{folder}/run/{name}.log-offset"


def await_start(folder: str, name: str) -> None:
    """Wait until a newly started program has been up for a second. Raises OSError if it exits."""
    if _leave_state(folder, name, "STARTING") in ("BACKOFF", "FATAL"):
        raise OSError(f"{name} exited right after it started. Run `fab logs` to see why.")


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
    # supervisord rejects the request while the program is waiting to be restarted.
    while not supervisord.stop(folder, program := supervisord.info(folder, name)):
        if program["statename"] in ("STOPPED", "STOPPING", "FATAL", "UNKNOWN"):
            return
        time.sleep(POLL_SECONDS)


def await_stop(folder: str, name: str, *, kill: bool) -> None:
    deadline, was_reminded = time.monotonic() + PATIENCE_SECONDS, False
    while (program := supervisord.info(folder, name))["statename"] == "STOPPING":
        top = processes.look(program["pid"])
        if kill or (time.monotonic() > deadline and process_tree.is_reaper(top.pid)):
            process_tree.kill_program(process_tree.main_process(top.pid), with_children=True)
        elif not was_reminded and _has_executed(top):
            top.send(signal.SIGTERM)  # the first one is lost if supervisord had only just forked
            ProcessTree(top, with_top=True).resume()  # it cannot exit while paused
            was_reminded = True
        time.sleep(POLL_SECONDS)


def resume_reaper(folder: str, name: str) -> None:
    """Resume a program's reaper, in case an interrupted kill left it paused."""
    for program in supervisord.programs(folder):
        if program["name"] == name and process_tree.is_reaper(program["pid"]):
            processes.look(program["pid"]).send(signal.SIGCONT)


def _leave_state(folder: str, name: str, state: str) -> str:
    for _ in attempts(process_tree.EFFECT_SECONDS, POLL_SECONDS):
        if (current := supervisord.info(folder, name)["statename"]) != state:
            return current
    raise TimeoutError(f"{name} is still {state.lower()}. Try again later.")


def _kill(folder: str, names: Collection[str]) -> None:
    """Kill programs while their reapers are paused. The programs run normally until they die.

    Their sockets close at once, but supervisord sees each exit only after it is told to stop them.
    """
    tops = {name: processes.look(supervisord.info(folder, name)["pid"]) for name in names}
    reapers = {name: top for name, top in tops.items() if process_tree.is_reaper(top.pid)}
    try:
        # Tell all the reapers first, because one program may exit when another one dies.
        for reaper in reapers.values():
            ProcessTree(reaper, with_top=True, with_descendants=False).pause()
            reaper.send(process_tree.KILL_PROGRAM)
        for name, top in tops.items():
            if name in reapers:
                ProcessTree(top, with_top=False).kill()
                request_stop(folder, name)
            else:
                _kill_without_reaper(folder, name)
    finally:
        for reaper in reapers.values():
            reaper.send(signal.SIGCONT)
    for reaper in reapers.values():
        ProcessTree(reaper, with_top=False).await_exit()


def _kill_without_reaper(folder: str, name: str) -> None:
    """Kill a built-in program, pausing it only for the duration of one call to supervisord."""
    program = supervisord.info(folder, name)
    tree = ProcessTree(processes.look(program["pid"]), with_top=True)
    members = tree.members()
    for member in members:
        member.send(signal.SIGSTOP)
    supervisord.stop(folder, program)
    tree.kill(known=[*members, *processes.children(tree.top.pid)])  # it may have just forked


def _has_executed(process: processes.Process) -> bool:
    return processes.command_line(process.pid) != processes.command_line(process.parent)


def _delete_data(folder: str, name: str) -> None:
    """Delete a program's logs and data."""
    from provision.agent import system_commands  # noqa: PLC0415 - most faults need no subprocess

    for log in Path(folder, "log").glob(f"{name}.log*"):
        log.unlink()
    Path(log_offset_file(folder, name)).unlink(missing_ok=True)
    owner = os.stat(data := f"{folder}/programs/{name}")
    system_commands.empty_folder(data, owner.st_uid, owner.st_gid)
