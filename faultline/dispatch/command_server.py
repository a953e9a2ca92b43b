"""The fork server of a program that uses `faultline.Cluster`; command_process.py is its client.

A command reads its name, values and surroundings from standard input, and writes its `Reply` to
standard output, both as JSON.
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

from faultline.tasks.command import Command, Reply
from provision.connect import agent_fork
from provision.reporting.exit_codes import Interrupted, handle_interruptions
from wc.core import forks

#: Modules to import in the background. Their commands run here if they must change their user.
OPERATIONS = (
    *("jobs.revise_job", "jobs.run_stream", "jobs.run_map_reduce", "jobs.list_and_delete"),
    *("counts.verify", "counts.words", "observe.show_status", "observe.logs", "observe.runs"),
    *("replicas.merge_counters", "replicas.after_heal", "runs.record_history"),
)


def main(control: int, commands: Mapping[str, Command]) -> None:
    if os.fork():
        os._exit(0)  # the program gets no child that it has not started itself
    import_module("faultline.faults.heal")  # and with it all faults, which have to be fast
    agent_fork.enable()
    door = socket.socket(fileno=control)
    door.settimeout(None)
    forks.serve(door, _clients(door), partial(_run, commands), b"1", signal.SIGTERM)


def _clients(control: socket.socket) -> Iterator[socket.socket]:
    """Yield the connections that the program sends, until it has ended."""
    others = iter(OPERATIONS)
    while files := socket.recv_fds(control, 1, 1)[1]:
        os.set_inheritable(files[0], False)  # the client waits for all who have it
        yield socket.socket(fileno=files[0])
        for module in others:  # once, while the first command runs
            import_module(f"faultline.{module}")


def _run(commands: Mapping[str, Command], _: bytes) -> int:
    request = json.load(sys.stdin)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    if request["inventory"]:  # for the programs that the command starts
        os.environ["FAULTLINE_INVENTORY"] = request["inventory"]
    os.environ.pop("MPLBACKEND", None)  # as in program.py
    sys.argv, sys.orig_argv = request["argv"]  # for advice to use sudo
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
