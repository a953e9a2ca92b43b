"""Start and stop programs. This is the only module that decides whether a program should run.

A program should be running unless it was stopped by a fault (`stop`, `kill --for` or a power cut).
If several faults apply, it stays stopped until all of them are healed. When `fab restart` or `fab
provision` starts a program, these faults are cleared so that the fault records stay accurate.
"""

import os
import time
from collections.abc import Collection, Sequence
from pathlib import Path

from provision.agent.programs import process_tree, stopping, supervisord
from provision.agent.protocol import Request
from provision.agent.records.records import Record, Records

POLL_SECONDS = 0.01
#: The longest that a stop can take. supervisord gives Redis four minutes to save its data.
LONGEST_STOP_SECONDS = 300
ALL_PROGRAMS = "*"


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
            supervisord.start(folder, program)


def await_start(folder: str, name: str) -> None:
    """Wait until a newly started program has been up for a second. Raises OSError if it exits."""
    if _leave_state(folder, name, "STARTING") in ("BACKOFF", "FATAL"):
        raise OSError(f"{name} exited right after it started. Run `fab logs` to see why.")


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

    def run(self, folder: str) -> None:
        if ALL_PROGRAMS in map(kept_down_by, Records(folder).all()):
            raise OSError("The host is powered off. Run `fab power-on` first.")
        others = [p["name"] for p in supervisord.programs(folder) if p["group"] == self.stop_group]
        # There is no need to let a program save data that is about to be deleted.
        stopping.stop(folder, [*others, *self.names], kill=self.empty)
        for name in self.names if self.empty else ():
            _delete_data(folder, name)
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
        stopping.stop(folder, self.names, kill=True)


def _leave_state(folder: str, name: str, state: str) -> str:
    deadline = time.monotonic() + process_tree.EFFECT_SECONDS
    while (current := str(supervisord.info(folder, name)["statename"])) == state:
        if time.monotonic() > deadline:
            raise TimeoutError(f"{name} is still {state.lower()}. Try again later.")
        time.sleep(POLL_SECONDS)
    return current


def _delete_data(folder: str, name: str) -> None:
    """Delete a program's logs and data.

    The data is deleted with its owner's permissions, so that root cannot be tricked into following
    a symlink.
    """
    from provision.agent import commands  # noqa: PLC0415 - most faults need no subprocess

    for log in Path(folder, "log").glob(f"{name}.log*"):
        log.unlink()
    owner = os.stat(data := f"{folder}/programs/{name}")
    commands.empty_folder(data, owner.st_uid, owner.st_gid)
