"""Run our own modules for a host of this machine in forks of this process, which enter the host's
network: without `nsenter`, a shell and another Python.

Only a server's commands do so (command_server.py). The timers that they leave have its command
line, so whoever ends a program by its name does not end them.
"""

from __future__ import annotations

import os
import pwd
import socket
from contextlib import ExitStack
from pathlib import Path

from provision.connect import agent_fork
from provision.agent import own_modules
from provision.connect.contract import ENVIRONMENT, CommandTimedOut, RawResult
from provision.connect.loopback import LoopbackConnector
from provision.connect.netns import enter
from provision.connect.unnamed_file import unnamed_file


def run(
    connector: LoopbackConnector,
    command: str,
    user: str | None,
    stdin: bytes | None,
    timeout: float | None,
) -> RawResult | None:
    """Return the result of a command; None if a shell has to run it. Raises ConnectorError."""
    words = own_modules.words(command)
    if not words or connector.lacks_network or not Path(command.split(maxsplit=1)[0]).exists():
        return None

    # Not in the fork: other threads of this process may have the locks of the C library.
    account = pwd.getpwnam(user) if user and user != "root" else None
    groups = os.getgrouplist(account.pw_name, account.pw_gid) if account else []

    def main() -> None:
        if connector.network:
            enter(connector.network)
        os.chdir("/")
        os.environ.clear()
        os.environ.update(ENVIRONMENT)
        if account:
            os.setgroups(groups)
            os.setgid(account.pw_gid)
            os.setuid(account.pw_uid)
        own_modules.main(words)

    with ExitStack() as stack:
        files = [stack.enter_context(unnamed_file(text)) for text in (stdin or b"", b"", b"")]
        end, server = socket.socketpair()
        stack.enter_context(end)
        stack.enter_context(connector.connected(server))
        try:
            code = agent_fork.run(main, [file.fileno() for file in files], timeout, end.fileno())
        except TimeoutError:
            raise CommandTimedOut(connector.host.name, command, timeout or 0) from None
        for file in files[1:]:
            file.seek(0)
        return RawResult(code, files[1].read(), files[2].read())
