"""Keep a host's processes running after the user who started them logs out.

    python -m provision.agent.logout FOLDER

starts the host's supervisord in its own scope (see cgroups/scopes.py), if it has no systemd unit.
"""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from cgroups import dispositions, processes, scopes
from faultline_common.files import file_locks
from faultline_common.protocol.messages import Message
from provision.agent.programs import supervisord
from provision.agent.protocol import Request


class LogoutRisks(Message):
    """What a logout would kill.

    - `user`: the user whose logout would kill a process that we start now, or "".
    - `lingers`: True if lingering is enabled for that user.
    - `supervisord`: the PID of the running supervisord if a logout would kill it, or 0.
    """

    user: str
    lingers: bool
    supervisord: int


class CheckLogout(Request[LogoutRisks]):
    def run(self, folder: str) -> LogoutRisks:
        # Start a harmless process in the way that we start daemons, and see where it ends up.
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as trial:
            leave_login(folder, "doctor", trial.pid)
            login = killed_by(trial.pid)

        risks = LogoutRisks(user="", lingers=False, supervisord=0)
        if login:
            risks.user = login.user
            risks.lingers = login.lingers()

        supervisord_pid = _supervisord_pid(folder)
        if supervisord_pid and killed_by(supervisord_pid):
            risks.supervisord = supervisord_pid
        return risks


def leave_login(folder: str, purpose: str, pid: int = 0) -> None:
    """Move a process (by default, this one) to a scope named after the cluster and the host."""
    cluster_and_host = Path(folder).parts[-2:]
    scopes.leave_login(pid or os.getpid(), *cluster_and_host, purpose)


def killed_by(pid: int) -> scopes.Login | None:
    """Return the login whose end would kill a process. Raises OSError if that is unknown."""
    login = scopes.login_of(pid)
    return login if login and login.kills_at_logout() else None


def _supervisord_pid(folder: str) -> int:
    """Return the PID of this host's supervisord, or 0 if it is not running."""
    with suppress(OSError, ValueError):
        pid = supervisord.recorded_pid(folder)
        if f"{folder}/etc/supervisord.conf" in processes.command_line(pid):
            return pid
    return 0


def _keep_link(folder: str) -> None:
    """Protect the link from provision/connect/data_link.py for as long as this process runs.

    systemd-tmpfiles does not clean a directory that is locked.
    """
    for link in Path(folder).parents:
        if link.match("/var/tmp/faultline-*/link"):  # noqa: S108
            descriptor = os.open(link.parent, os.O_RDONLY)
            os.set_inheritable(descriptor, True)
            file_locks.lock(descriptor, shared=True)


def main(folder: str) -> NoReturn:
    _keep_link(folder)
    leave_login(folder, "supervisord")
    dispositions.reset()
    program = f"{folder}/env/bin/supervisord"
    os.execl(program, program, "-c", f"{folder}/etc/supervisord.conf")  # noqa: S606 - no shell


if __name__ == "__main__":
    main(sys.argv[1])
