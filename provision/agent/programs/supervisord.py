"""List, start and stop the programs of this host's supervisord. Functions raise OSError on failure.

Programs are named as in `fab status`, with or without their group: worker-0 or workers:worker-0.
"""

from pathlib import Path
from typing import Any, TypedDict, cast

from cgroups.processes import Process
from provision.agent.programs import process_tree

#: The states of a program that has a process, and has not been asked to stop.
UP_STATES = ("STARTING", "RUNNING")
#: The `wait` argument of the methods that start and stop a program.
WITHOUT_WAITING = False


class ProgramInfo(TypedDict):
    """What supervisord reports about a program.

    `start`, `stop` and `now` are Unix timestamps. `pid` is 0 if the program has no process.
    """

    name: str
    group: str
    statename: str
    description: str
    pid: int
    start: int
    stop: int
    now: int


def recorded_pid(folder: str) -> int:
    """Return the PID in supervisord's PID file. Raises ValueError if the file is damaged.

    If supervisord has died, the PID may belong to another process by now.
    """
    return int(Path(folder, "run/supervisord.pid").read_text())


def programs(folder: str) -> list[ProgramInfo]:
    """Return supervisord's information about each program, such as its name, state and PID."""
    return cast("list[ProgramInfo]", call(folder, "getAllProcessInfo"))


def info(folder: str, name: str) -> ProgramInfo:
    """Return supervisord's information about one program."""
    return find(programs(folder), name)


def find(infos: list[ProgramInfo], name: str) -> ProgramInfo:
    """Pick one program out of the result of `programs`."""
    for program in infos:
        if program["name"] == short_name(name):
            return program
    raise OSError(f"supervisord has no program named {name}. Run `fab provision`.")


def short_name(name: str) -> str:
    return name.rpartition(":")[2]


def full_name(program: ProgramInfo) -> str:
    """Return a program's name with its group, such as `workers:worker-0`, or just `redis`.

    Workers that were added later count as part of `workers`, although their group has a suffix.
    """
    name = program["name"]
    group = program["group"].partition(".")[0]
    return name if name == group else f"{group}:{name}"


def _rpc_name(program: ProgramInfo) -> str:
    return f"{program['group']}:{program['name']}"


def main_process(folder: str, name: str) -> Process:
    """Return a program's main process. Check `is_alive` to see whether it is running."""
    return process_tree.main_process(info(folder, name)["pid"])


def start(folder: str, program: ProgramInfo) -> None:
    """Start a program without waiting for it."""
    call(folder, "startProcess", _rpc_name(program), WITHOUT_WAITING)


def stop(folder: str, program: ProgramInfo) -> bool:
    """Ask supervisord to stop a program with SIGTERM, without waiting for it to exit.

    Return False if the program was not running.
    """
    return bool(call(folder, "stopProcess", _rpc_name(program), WITHOUT_WAITING))


def call(folder: str, method: str, *arguments: str | bool) -> Any:
    """Return the result of any of supervisord's methods."""
    # The client takes longer to import than most requests take to run, and many never need it.
    from provision.agent.programs import supervisord_client  # noqa: PLC0415

    return supervisord_client.call(folder, method, *arguments)
