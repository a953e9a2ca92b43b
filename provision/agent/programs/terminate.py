"""Terminate all of a host's processes before restarting supervisord or destroying the host."""

import os
import signal
from collections.abc import Iterable, Sequence
from contextlib import suppress

import psutil

from cgroups import processes
from cgroups.processes import Process
from faultline_common.protocol.messages import RequestError
from faultline_common.waiting import attempts, wait_until
from provision.agent import accounts
from provision.agent.dedicated_disk import Disk
from provision.agent.programs import fault_processes, process_tree
from provision.agent.protocol import Request

#: How long supervisord, Redis and any other process get to exit after SIGTERM.
SUPERVISORD_SECONDS = 250
REDIS_SECONDS = 240
TERM_SECONDS = 3
KILL_SECONDS = 30  # large processes can be slow to exit on a busy machine
POLL_SECONDS = 0.02
#: What the command lines of redis-server and valkey-server have in common.
REDIS_COMMAND = "-server"
REAPER = "provision.agent.programs.reaper"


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
                uid, _ = accounts.ids(user)
                uids.add(uid)

        # A stall may have lost its record, and a process cannot exit while it waits for the disk.
        Disk(folder).thaw()
        fault_processes.kill(folder)
        if not self.now:
            _stop_gracefully(folder, uids)
        _kill_all(folder, uids)


def _stop_gracefully(folder: str, uids: set[int]) -> None:
    """Send SIGTERM to supervisord and then to whatever remains, and give each time to exit."""
    _send(_matching("supervisord", folder, uids), signal.SIGTERM)
    _await_exit("supervisord", folder, uids, SUPERVISORD_SECONDS)

    # A stopped process handles SIGTERM only after SIGCONT.
    _send(_host_processes(folder, uids), signal.SIGTERM, signal.SIGCONT)
    _await_exit(REDIS_COMMAND, folder, uids, REDIS_SECONDS)  # it saves its data first
    wait_until(lambda: not _host_processes(folder, uids), TERM_SECONDS, POLL_SECONDS)


def _matching(text: str, folder: str, uids: set[int]) -> list[Process]:
    """Return the host's processes whose command lines contain `text`."""
    commands = _host_processes(folder, uids)
    return [process for process, command in commands.items() if text in command]


def _await_exit(text: str, folder: str, uids: set[int], seconds: float) -> None:
    """Wait up to `seconds` for the host's processes whose command lines contain `text` to exit."""
    wait_until(lambda: not _matching(text, folder, uids), seconds, POLL_SECONDS)


def _kill_all(folder: str, uids: set[int]) -> None:
    """Kill the host's processes until none remain. Raises TimeoutError if any survive."""
    for _ in attempts(KILL_SECONDS, POLL_SECONDS):
        remaining = _host_processes(folder, uids)
        if not remaining:
            return

        # Kill supervisord first, or it would restart the programs as we kill them.
        supervisors = [
            process for process, command in remaining.items() if "supervisord" in command
        ]
        _send(supervisors, signal.SIGKILL)

        # Let each reaper kill its program and exit last, so that new forks cannot escape.
        reapers = {process for process in remaining if process_tree.is_reaper(process.pid)}
        _send(reapers, process_tree.KILL_PROGRAM, signal.SIGCONT)
        _send(remaining.keys() - reapers, signal.SIGKILL)
    raise TimeoutError(f"SIGKILL had no effect on {process_tree.named(remaining)}.")


def _host_processes(folder: str, uids: set[int]) -> dict[Process, str]:
    """Return the host's processes and their command lines.

    This includes every process started by the user's programs (see reaper.py). It never includes
    the agent that is running this request, even if that works in the host's directory.
    """
    ours = (os.getpid(), os.getppid())  # the handler and the agent
    members = []
    for process in processes.all_processes():
        if process.pid in ours:
            continue
        with suppress(OSError, psutil.Error):  # it has exited, or we may not inspect it
            if process.is_alive and _belongs_to(folder, uids, process):
                members.append(process)

    reapers = [process for process in members if process_tree.is_reaper(process.pid)]
    for reaper in reapers:
        members += process_tree.descendants(reaper.pid)

    return {process: " ".join(processes.command_line(process.pid)) for process in members}


def _belongs_to(folder: str, uids: set[int], process: Process) -> bool:
    """Return True if a process belongs to the host in `folder`. `uids` are the host's users.

    An interactive shell does not belong to the host, even if it is in the host's directory.
    """
    details = psutil.Process(process.pid)
    words = details.cmdline()

    if _is_launcher(words, folder, "cgroups exec") or _is_systemd_supervisord(words, folder):
        return True
    if details.uids().effective not in uids:
        # Another user's process must both name the host's directory and work inside it.
        return _mentions(words, folder) and _works_inside(process.pid, folder)

    # A reaper's child keeps the reaper's command line while it runs prepare.py.
    is_preparing = details.uids().effective != 0 and _is_launcher(words, folder, REAPER)
    if is_preparing or _is_word_count_command(words, folder):
        return True

    # The user may also have unrelated processes. In a container, root cannot inspect them.
    with accounts.acting_as(details.uids().effective, details.gids().effective):
        if not _works_inside(process.pid, folder):
            return _descends_from_supervisord(details, folder)
        if process.has_terminal:  # this may be an interactive shell
            return _mentions(words, folder)
        return True


def _mentions(words: list[str], folder: str) -> bool:
    return any(f"{folder}/" in word for word in words)


def _is_launcher(words: list[str], folder: str, launcher: str) -> bool:
    """Recognize a program's launcher, which cannot be inspected once it has switched users."""
    return _mentions(words, folder) and " ".join(words[1:]).startswith(f"-I -m {launcher} ")


def _is_systemd_supervisord(words: list[str], folder: str) -> bool:
    """Recognize a supervisord in the foreground, which does not change to the host's directory."""
    return words[1:3] == [f"{folder}/env/bin/supervisord", "-n"]


def _is_word_count_command(words: list[str], folder: str) -> bool:
    """Recognize a `python -m wc` command that someone has started by hand."""
    return words[:4] == [f"{folder}/env/bin/python", "-P", "-m", "wc"]


def _descends_from_supervisord(process: psutil.Process, folder: str) -> bool:
    """Return True if a process's environment points to the host's supervisord."""
    server = process.environ().get("SUPERVISOR_SERVER_URL", "")
    return server.startswith(f"unix://{folder}/")


def _works_inside(pid: int, folder: str) -> bool:
    """Return True if a process's working directory is in `folder`, even via a symlink or chroot."""
    cwd = f"/proc/{pid}/cwd"  # psutil fails if the directory is deleted and its parent is private
    directory = os.readlink(cwd).removesuffix(" (deleted)")
    prefixes = (f"{folder}/", f"{os.path.realpath(folder)}/")
    if f"{directory}/".startswith(prefixes):
        return True

    # In a chroot the path is different, so compare the directories themselves. Programs start at
    # most two levels below the host's directory.
    candidates = (cwd, f"{cwd}/..", f"{cwd}/../..")
    try:
        return any(os.path.samefile(candidate, folder) for candidate in candidates)
    except OSError:
        return False


def _send(targets: Iterable[Process], *signals: signal.Signals) -> None:
    for process in targets:
        for number in signals:
            process.send(number)
