"""Terminate all of a host's processes before restarting supervisord or destroying the host."""

import os
import signal
from collections.abc import Iterable, Sequence
from contextlib import suppress

from cgroups import processes
from cgroups.processes import Process
from faultline_common.waiting import attempts, wait_until
from provision.agent import accounts
from provision.agent.programs import process_tree
from provision.agent.protocol import Request, RequestError

SUPERVISORD_SECONDS, REDIS_SECONDS = 250, 240
TERM_SECONDS = 3
KILL_SECONDS = 30  # large processes can be slow to exit on a busy machine
POLL_SECONDS = 0.02


class TerminateAll(Request[None]):
    """Terminate the host's processes, which may belong to any of the given `users`.

    supervisord gets SIGTERM first so that it can stop its programs. Any remaining processes get
    SIGTERM and then SIGKILL, although Redis is given several minutes to save its data. If `now` is
    set, everything gets SIGKILL immediately.
    """

    users: Sequence[str]
    now: bool = False

    def run(self, folder: str) -> None:
        uids = set()
        for user in self.users:
            with suppress(RequestError):  # a user that does not exist has no processes
                uids.add(accounts.ids(user)[0])

        def named(text: str) -> list[Process]:
            return [one for one, line in _processes(folder, uids).items() if text in line]

        def wait_for_end(text: str, seconds: float) -> None:
            wait_until(lambda: not named(text), seconds, POLL_SECONDS)

        if not self.now:
            _send(named("supervisord"), signal.SIGTERM)
            wait_for_end("supervisord", SUPERVISORD_SECONDS)
            # A stopped process handles SIGTERM only after SIGCONT.
            _send(named(""), signal.SIGTERM, signal.SIGCONT)
            wait_for_end("-server", REDIS_SECONDS)  # redis-server or valkey-server
            wait_for_end("", TERM_SECONDS)
        for _ in attempts(KILL_SECONDS, POLL_SECONDS):
            if not (remaining := _processes(folder, uids)):
                return
            # Kill supervisord first, or it would restart the programs as we kill them.
            _send((one for one in remaining if "supervisord" in remaining[one]), signal.SIGKILL)
            # Let each reaper kill its program and exit last, so that new forks cannot escape.
            reapers = {one for one in remaining if process_tree.is_reaper(one.pid)}
            _send(reapers, process_tree.KILL_PROGRAM, signal.SIGCONT)
            _send(remaining.keys() - reapers, signal.SIGKILL)
        raise TimeoutError(f"SIGKILL had no effect on {process_tree.named(remaining)}.")


def _processes(folder: str, uids: set[int]) -> dict[Process, str]:
    """Return the host's processes and their command lines.

    This includes every process started by the user's programs (see reaper.py).
    """
    found = []
    for process in processes.all_processes():
        with suppress(OSError):  # it has exited
            if process.is_alive and _belongs_to(folder, uids, process):
                found.append(process)
    for reaper in [process for process in found if process_tree.is_reaper(process.pid)]:
        found += process_tree.descendants(reaper.pid)
    return {process: " ".join(processes.command_line(process.pid)) for process in found}


def _belongs_to(folder: str, uids: set[int], process: Process) -> bool:
    """Return True if a process belongs to this host.

    The process must meet one of these conditions, which are chosen to exclude a user's interactive
    shell:

    - It is the supervisord that the host's systemd unit started.
    - It belongs to one of `uids` and is one of the controller's `python -m wc` commands. These run
      on their own if the fork server is slow to respond.
    - Its environment points to the host's supervisord.
    - It runs in the host's directory, and its command line mentions that directory.
    - It runs in the host's directory, belongs to one of `uids` and has no terminal.
    """
    words, owner = processes.command_line(process.pid), os.stat(f"/proc/{process.pid}")
    names_folder = any(f"{folder}/" in word for word in words)
    if names_folder and words[1:5] == ["-I", "-m", "cgroups", "exec"]:
        return True  # it cannot be inspected while it is switching users
    if words[1:3] == [f"{folder}/env/bin/supervisord", "-n"]:
        return True  # in the foreground, it does not change to the host's directory
    if owner.st_uid not in uids:
        return names_folder and _works_inside(process.pid, folder)
    if words[:4] == [f"{folder}/env/bin/python", "-P", "-m", "wc"]:
        return True
    with accounts.acting_as(owner.st_uid, owner.st_gid):  # in a container, root cannot inspect it
        if _works_inside(process.pid, folder):
            return names_folder or not process.has_terminal
        variable = os.fsencode(f"SUPERVISOR_SERVER_URL=unix://{folder}/")
        return variable in processes.read(process.pid, "environ")


def _works_inside(pid: int, folder: str) -> bool:
    """Return True if a process's working directory is in `folder`, even via a symlink or chroot."""
    directory = os.readlink(f"/proc/{pid}/cwd").removesuffix(" (deleted)")
    if f"{directory}/".startswith((f"{folder}/", f"{os.path.realpath(folder)}/")):
        return True
    # Programs start at most two levels below the host's directory.
    with suppress(OSError):
        return any(os.path.samefile(f"/proc/{pid}/cwd{'/..' * n}", folder) for n in range(3))
    return False


def _send(targets: Iterable[Process], *signals: signal.Signals) -> None:
    for process in targets:
        for number in signals:
            process.send(number)
