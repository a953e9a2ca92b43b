"""The program of a helper process, which runs commands for a `Cluster` (see command_process.py).

For each `CommandRequest` that it reads, it sends an empty line and then a `Reply`. Both are lines
of JSON. An empty line from the caller ends the program, and a disconnection interrupts it.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import sys
import threading
from collections.abc import Mapping
from contextlib import closing, suppress

from faultline.cluster.commands.command import Command, Reply
from faultline.cluster.dispatch.command_process import EMPTY_LINE, CommandRequest
from faultline.cluster.dispatch.process_setup import drop_notebook_backend, prepare_process
from faultline_common.reporting.exit_codes import Interrupted, handle_interruptions
from provision.connect.agent_pool import AgentPool


def main(descriptor: int, commands: Mapping[str, Command]) -> None:
    """Run the commands that arrive on a socket, until the caller has no more."""
    if os.fork():
        os._exit(0)  # detach, so that the caller does not end up with an unexpected child

    prepare_process()
    handle_interruptions()

    # The caller waits until the connection is closed everywhere. It must stay open until this
    # process has exited, and the programs that a command starts must not inherit it.
    os.set_inheritable(descriptor, False)
    threading.Thread(target=_interrupt_on_disconnection, args=[descriptor], daemon=True).start()

    with (
        suppress(KeyboardInterrupt, ConnectionError),
        socket.socket(fileno=os.dup(descriptor)) as caller,
        closing(AgentPool()) as agents,
        agents.activate(),
    ):
        _serve(caller, commands)


def _interrupt_on_disconnection(descriptor: int) -> None:
    """Wait until the caller gives up or ends, and then stop the command as Ctrl-C would.

    If a command has entered the user's namespaces, this process passes the signal on.
    """
    poller = select.poll()
    poller.register(descriptor, getattr(select, "POLLRDHUP", select.POLLHUP))
    poller.poll()
    os.kill(os.getpid(), signal.SIGTERM)


def _serve(caller: socket.socket, commands: Mapping[str, Command]) -> None:
    previous_environment = dict(os.environ)
    for line in caller.makefile("rb"):
        if line == EMPTY_LINE:
            return

        caller.sendall(EMPTY_LINE)
        request = CommandRequest(*json.loads(line))
        previous_environment = _adopt_caller_state(request, previous_environment)
        try:
            reply = commands[request.name].reply(request.inventory, request.options)
        except KeyboardInterrupt:
            reply = Reply.of_error(Interrupted())
        caller.sendall(json.dumps(vars(reply)).encode() + b"\n")


def _adopt_caller_state(request: CommandRequest, previous: dict[str, str]) -> dict[str, str]:
    """Give this process the working directory, environment and command line of the caller.

    Only the variables that differ from the ``previous`` command's are changed, because entering the
    user's namespaces also changes some. Return the ones to compare with next time.
    """
    os.chdir(request.working_directory)

    environment = dict(request.environment)
    if request.inventory:  # for the programs that the command starts
        environment["FAULTLINE_INVENTORY"] = request.inventory
    for name in previous.keys() - environment.keys():
        os.environ.pop(name, None)
    os.environ.update(environment.items() - previous.items())
    drop_notebook_backend()

    # These are used when suggesting a sudo command.
    sys.argv = request.argv
    sys.orig_argv = request.orig_argv
    return environment
