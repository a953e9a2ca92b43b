"""The fork server behind `faultline.Cluster`. Its client is in command_process.py.

Each forked child reads the command name, options and environment from standard input, and writes a
`Reply` to standard output. Both are encoded as JSON.
"""

from __future__ import annotations

import atexit
import json
import os
import signal
import socket
import sys
from collections.abc import Iterator, Mapping
from functools import partial
from importlib import import_module

from faultline.cluster.commands.command import Command, Reply
from faultline_common import forks
from faultline_common.reporting.exit_codes import Interrupted, handle_interruptions
from provision.connect import agent_fork

#: Modules to preload in the background. Their commands run here when they need to switch users.
OPERATIONS = (
    *("jobs.revise_job", "jobs.run_stream", "jobs.run_map_reduce", "jobs.list_and_delete"),
    *(
        "counts.verify",
        "counts.words",
        "observe.show_status",
        "observe.logs",
        "observe.run_commands",
    ),
    *("replicas.merge_counters", "replicas.after_heal", "runs.record_history"),
)


def main(control: int, commands: Mapping[str, Command]) -> None:
    if os.fork():
        os._exit(0)  # detach, so that the caller does not end up with an unexpected child
    import_module(
        "faultline.cluster.faults.heal"
    )  # preloads all fault commands, which must be fast
    agent_fork.enable()
    server = socket.socket(fileno=control)
    server.settimeout(None)
    forks.serve(server, _clients(server), partial(_run, commands), b"1", signal.SIGTERM)


def _clients(control: socket.socket) -> Iterator[socket.socket]:
    """Yield connections received on the control socket until the calling program exits."""
    others = iter(OPERATIONS)
    while files := socket.recv_fds(control, 1, 1)[1]:
        os.set_inheritable(files[0], False)  # the client waits until every copy is closed
        yield socket.socket(fileno=files[0])
        for module in others:  # once, while the first command runs
            import_module(f"faultline.cluster.{module}")


def _run(commands: Mapping[str, Command], _: bytes) -> int:
    request = json.load(sys.stdin)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    if request["inventory"]:  # for the programs that the command starts
        os.environ["FAULTLINE_INVENTORY"] = request["inventory"]
    os.environ.pop("MPLBACKEND", None)  # as in program.py
    sys.argv, sys.orig_argv = request["argv"]  # used when suggesting a sudo command
    with open(os.dup(1), "w") as replies:
        os.dup2(2, 1)
        try:
            handle_interruptions()
            reply = commands[request["name"]].reply(request["inventory"], request["options"])
        except KeyboardInterrupt:
            reply = Reply.of_error(Interrupted())
        json.dump(vars(reply), replies)
    atexit._run_exitfuncs()
    return 0
