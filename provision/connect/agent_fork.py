"""Run a local host's agent in a forked process, to avoid Python's startup cost.

Only the command server (faultline/dispatch/command_server.py) does this. The agent may start a
timer process to heal a fault, and that process inherits its parent's command line. If it were
forked from a user's program, killing that program by name would also kill the timer.

Without the fork, `pause_worker` takes twice as long (measured as described in
faultline_common/forks.py).
"""

import io
import json
import os
import signal
import socket
import sys
from contextlib import suppress
from glob import glob
from importlib import import_module
from typing import Any

from provision.agent.__main__ import main as run_agent
from provision.agent.protocol import MESSAGES, Request, encode
from provision.connect import agent
from provision.connect.contract import CommandTimedOut, Connector, ShellResult, host_environment
from provision.connect.local_connectors import LoopbackConnector, enter

#: Modules to preload. Importing after a fork can deadlock if another thread held the import lock.
#: Snapshots are excluded because they need the host's version of the word count.
MODULES = (
    *(f"provision.agent.{module}" for module in MESSAGES if module != "snapshot"),
    *("cgroups.v1", "cgroups.v2", "cgroups.signals"),
    *("encodings.idna", "http.client", "statistics", "tempfile", "xml.etree.ElementTree"),
)


def enable() -> None:
    """Make `agent.call` fork instead of starting a new interpreter, where possible."""
    for module in MODULES:
        import_module(module)
    agent.shortcut = _call


def _call(connector: Connector, folder: str, request: Request[Any]) -> ShellResult | None:
    if not isinstance(connector, LoopbackConnector) or connector.lacks_network:
        return None
    if type(request).__module__ not in MODULES or not glob(agent.installed_at(folder)):
        return None

    name, seconds = type(request).__name__, request.timeout()
    ours, theirs = socket.socketpair()
    with theirs:
        if (child := os.fork()) == 0:
            _child(connector, folder, request, theirs)
    reply = ""
    try:
        # Closing the connector, for example on Ctrl-C, interrupts this wait.
        with connector.connected(ours), ours.makefile() as replies:
            ours.settimeout(seconds)
            reply = replies.readline()
    except TimeoutError:
        raise CommandTimedOut(connector.host.name, name, seconds) from None
    finally:
        if not reply:
            os.kill(child, signal.SIGKILL)
            with suppress(ProcessLookupError):  # the child is not a group leader yet
                os.killpg(child, signal.SIGKILL)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    return ShellResult(name, code, reply, "")


def _child(connector: Connector, folder: str, request: Request[Any], out: socket.socket) -> None:
    try:
        os.setsid()
        if connector.network:
            enter(connector.network)
        os.chdir("/")
        environment = host_environment()
        os.environ.clear()
        os.environ.update(environment)
        sys.stdin, sys.stdout = io.StringIO(json.dumps(encode(request))), out.makefile("w")
        sys.stderr = io.StringIO()
        run_agent(folder)
    finally:
        os._exit(0)
