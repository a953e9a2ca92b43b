"""End the processes of one data folder. Runs on a host, from standard input.

    python3 -I - FOLDER UID... [--now]

Such a process has the folder's supervisord in its environment. Or it works inside the folder, and
names the folder on its command line or runs as one of the users without a terminal: a person's
shell does none of this. Or it descends from the reaper of a program (provision/agent/programs/reaper.py).
supervisord gets SIGTERM first and ends its programs; the rest get SIGTERM, then SIGKILL. Redis has
minutes to save its data. With --now all get SIGKILL at once. Standard library only. Exit codes: 0
no process is left, 1 a process does not die.
"""

import contextlib
import os
import signal
import sys
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator

SUPERVISORD_SECONDS, REDIS_SECONDS = 250, 240
TERM_SECONDS = 3
KILL_SECONDS = 30  # large processes end slowly on a busy machine
POLL_SECONDS = 0.02


def processes(folder: str, uids: set[int]) -> dict[int, str]:
    """Return the command lines of the folder's processes by process id."""
    commands, children = {}, defaultdict(list)
    for name in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            command, owner = read(name, "cmdline"), os.stat(f"/proc/{name}")
            state, parent, _, _, terminal, *_ = read(name, "stat").rpartition(")")[2].split()
            if state != "Z":
                children[int(parent)].append((int(name), command))
            is_named = f"{folder}/" in command
            if is_named and command.split()[1:5] == ["-I", "-m", "cgroups", "exec"]:
                commands[int(name)] = command  # out of sight while it changes its user
                continue
            with acting_as(owner) if owner.st_uid in uids else contextlib.nullcontext():
                is_inside = works_inside(name, folder)
                if owner.st_uid not in uids:
                    is_ours = is_inside and is_named
                elif is_inside:
                    is_ours = is_named or terminal == "0"
                else:
                    is_ours = f"SUPERVISOR_SERVER_URL=unix://{folder}/" in read(name, "environ")
            if is_ours:
                commands[int(name)] = command
    parents = [pid for pid, command in commands.items() if is_reaper(command)]
    while parents:
        for pid, command in children.pop(parents.pop(), ()):
            commands[pid] = command
            parents.append(pid)
    return commands


def is_reaper(command: str) -> bool:
    return command.split()[1:4] == ["-I", "-m", "faults.host.reaper"]


def works_inside(pid: str, folder: str) -> bool:
    """Return True if a process works in the folder, also by another path: a link, or a chroot's."""
    directory = os.readlink(f"/proc/{pid}/cwd").removesuffix(" (deleted)")
    if f"{directory}/".startswith(f"{folder}/"):
        return True
    # Programs start at most two levels below the folder.
    with contextlib.suppress(OSError):
        return any(os.path.samefile(f"/proc/{pid}/cwd{'/..' * n}", folder) for n in range(3))
    return False


def read(pid: str, name: str) -> str:
    with open(f"/proc/{pid}/{name}", "rb") as file:
        return file.read().replace(b"\0", b" ").decode("utf-8", "replace")


@contextlib.contextmanager
def acting_as(owner: os.stat_result) -> Iterator[None]:
    """Act as a process' user: a container's root may not look into it otherwise."""
    user, group = os.geteuid(), os.getegid()
    try:
        if owner.st_uid != user:
            os.setegid(owner.st_gid)
            os.seteuid(owner.st_uid)
        yield
    finally:
        os.seteuid(user)
        os.setegid(group)


def send(pids: Iterable[int], *signals: int) -> None:
    for pid in pids:
        for number in signals:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)


def main(folder: str, uids: set[int], now: bool) -> int:
    def named(text: str) -> list[int]:
        return [pid for pid, command in processes(folder, uids).items() if text in command]

    def wait_for_end(text: str, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while named(text) and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)

    if not now:
        send(named("supervisord"), signal.SIGTERM)
        wait_for_end("supervisord", SUPERVISORD_SECONDS)
        # A stopped process handles SIGTERM only after SIGCONT.
        send(named(""), signal.SIGTERM, signal.SIGCONT)
        wait_for_end("-server", REDIS_SECONDS)  # redis-server or valkey-server
        wait_for_end("", TERM_SECONDS)
    deadline = time.monotonic() + KILL_SECONDS
    while remaining := processes(folder, uids):
        if time.monotonic() > deadline:
            print(f"do not die: {remaining}", file=sys.stderr)
            return 1
        # supervisord first: otherwise it restarts programs that are killed before it.
        supervisors = [pid for pid, command in remaining.items() if "supervisord" in command]
        send(supervisors, signal.SIGKILL)
        # A reaper kills its program and ends last: without it, a process forked now would escape.
        reapers = {pid for pid, command in remaining.items() if is_reaper(command)}
        send(reapers, signal.SIGUSR1, signal.SIGCONT)
        send(remaining.keys() - reapers, signal.SIGKILL)
        time.sleep(POLL_SECONDS)
    return 0


if __name__ == "__main__":
    arguments = [argument for argument in sys.argv[1:] if argument != "--now"]
    sys.exit(main(arguments[0], {int(uid) for uid in arguments[1:]}, "--now" in sys.argv))
