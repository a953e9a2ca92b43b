"""Stop or kill programs in such a way that supervisord does not restart them.

supervisord restarts any program that it did not stop itself, and it always stops a program with
SIGTERM. To kill a program and keep it down, we therefore pause supervisord's child process until
supervisord has accepted the request. A paused process can neither exit nor handle SIGTERM.
"""

import signal
import time
from collections.abc import Collection

from cgroups import processes
from provision.agent.programs import process_tree, supervisord
from provision.agent.programs.process_tree import ProcessTree

POLL_SECONDS = 0.01
#: How long to wait for a reaper, which may be throttled, before we kill its program ourselves.
PATIENCE_SECONDS = process_tree.STOP_SECONDS + 1


def stop(folder: str, names: Collection[str], *, kill: bool = False) -> None:
    """Stop programs and wait for them to exit. If `kill` is set, use SIGKILL."""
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


def _kill(folder: str, names: Collection[str]) -> None:
    """Kill programs while their reapers are paused. The programs run normally until they die."""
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
