"""The fork server behind `faultline.Cluster`. Its client is in command_process.py.

Each forked child reads a `CommandRequest` from standard input, and writes a `Reply` to standard
output. Both are encoded as JSON.
"""

from __future__ import annotations

import atexit
import json
import os
import signal
import socket
import sys
from collections.abc import Iterator, Mapping
from functools import cache, partial
from importlib import import_module

from faultline.cluster.commands.command import Command, Reply
from faultline.cluster.dispatch.command_process import PING, CommandRequest
from faultline.cluster.dispatch.process_setup import drop_notebook_backend
from faultline_common import forks
from faultline_common.reporting.exit_codes import Interrupted, handle_interruptions

#: Modules to preload in the background. Their commands run here when they need to switch users.
OPERATIONS = (
    "jobs.revise_job",
    "jobs.run_stream",
    "jobs.run_map_reduce",
    "jobs.list_and_delete",
    "counts.verify",
    "counts.words",
    "observe.show_status",
    "observe.logs",
    "observe.run_commands",
    "replicas.merge_counters",
    "replicas.after_heal",
    "runs.record_history",
)
STDOUT = 1
STDERR = 2


def main(control_descriptor: int, commands: Mapping[str, Command]) -> None:
    """Fork a child for each command that the caller wants to run, until the caller exits."""
    if os.fork():
        os._exit(0)  # detach, so that the caller does not end up with an unexpected child

    # Faults must start without delay, so preload them. This module imports every kind of fault.
    import_module("faultline.cluster.faults.heal")

    control = socket.socket(fileno=control_descriptor)
    control.settimeout(None)
    forks.serve(
        control,
        clients=_receive_connections(control),
        run=partial(_serve_request, commands),
        greeting=PING,
        stop_signal=signal.SIGTERM,
    )


def _receive_connections(control: socket.socket) -> Iterator[socket.socket]:
    """Yield connections received on the control socket until the calling program exits."""
    while True:
        _ping, descriptors, _flags, _address = socket.recv_fds(control, len(PING), maxfds=1)
        if not descriptors:
            return

        # The caller waits until the connection is closed everywhere, so programs that the command
        # starts must not inherit it.
        descriptor = descriptors[0]
        os.set_inheritable(descriptor, False)
        yield socket.socket(fileno=descriptor)

        # The command is now running in a child, so these imports do not delay it.
        _preload_operations()


@cache
def _preload_operations() -> None:
    for module in OPERATIONS:
        import_module(f"faultline.cluster.{module}")


def _serve_request(commands: Mapping[str, Command], _ping: bytes) -> int:
    """Run one command in a forked child, and return the child's exit code."""
    request = CommandRequest(**json.load(sys.stdin))
    _adopt_caller_state(request)

    # Reserve standard output for the reply. Anything that the command prints goes to stderr.
    with open(os.dup(STDOUT), "w") as reply_file:
        os.dup2(STDERR, STDOUT)
        try:
            handle_interruptions()
            reply = commands[request.name].reply(request.inventory, request.options)
        except KeyboardInterrupt:
            reply = Reply.of_error(Interrupted())
        json.dump(vars(reply), reply_file)

    atexit._run_exitfuncs()  # a forked child exits without running them
    return 0


def _adopt_caller_state(request: CommandRequest) -> None:
    """Give this process the working directory, environment and command line of the caller."""
    os.chdir(request.working_directory)

    os.environ.clear()
    os.environ.update(request.environment)
    if request.inventory:  # for the programs that the command starts
        os.environ["FAULTLINE_INVENTORY"] = request.inventory
    drop_notebook_backend()

    # These are used when suggesting a sudo command.
    sys.argv = request.argv
    sys.orig_argv = request.orig_argv
