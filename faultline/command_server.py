"""The server of a program that uses `faultline.Cluster`: it forks a child for each command.

command_process.py is its client. For a command it sends files: the request, which is [words,
environment] as JSON, those for output and errors, the working directory, and a connection. The
server sends the exit code there. If the client closes it, the command gets SIGTERM.
"""

from __future__ import annotations

import atexit
import gc
import json
import os
import signal
import socket
import sys
import traceback
from contextlib import suppress
from importlib import import_module
from selectors import EVENT_READ, DefaultSelector
from typing import NoReturn

from faultline.api import COMMANDS, PROGRAM
from faultline.faults import host_here
from faultline.faults.host import forks
from faultline.tasks.command import Command
from provision import output
from provision.build.cache import IN_CHECKOUT
from provision.connect.loopback import LoopbackConnector
from provision.exit_codes import UsageError, exit_code

#: Modules of faults, which have to be fast. A fork of a thread must not import anything: another
#: thread may have been importing it.
FAULTS = (
    *("argparse", "http.client", "faultline.faults.commands", "faultline.faults.network.commands"),
    *(f"faultline.faults.host.{name}" for name in ("verbs", "probe", "ready", "restart")),
    *(f"cgroups.{name}" for name in ("v1", "v2", "signals", "probe")),
)


def main(control: int) -> None:
    if os.fork():
        os._exit(0)  # the program gets no child that it has not started itself
    for module in FAULTS:
        import_module(module)
    if not IN_CHECKOUT:
        output.Program.called("faultline", COMMANDS)
    server = Server(socket.socket(fileno=control))
    server.serve()


class Server:
    def __init__(self, control: socket.socket) -> None:
        self._control = control
        self._commands: dict[int, socket.socket] = {}
        self._events = DefaultSelector()
        self._events.register(control, EVENT_READ)
        control.send(b"1")

    def serve(self) -> None:
        """Serve commands until the program has ended."""
        while True:
            for key, _ in self._events.select():
                if key.fileobj is self._control:
                    _, files, _, _ = socket.recv_fds(self._control, 1, 5)
                    if not files:
                        for child in self._commands:
                            os.kill(child, signal.SIGTERM)
                        return
                    self._begin(*files)
                elif isinstance(key.fileobj, int):
                    self._end(key.fileobj, key.data)
                elif key.data in self._commands:
                    self._events.unregister(key.fileobj)
                    os.kill(key.data, signal.SIGTERM)

    def _begin(self, request: int, out: int, errors: int, folder: int, connection: int) -> None:
        with open(request) as file:
            words, environment = json.load(file)
        if command := COMMANDS.get(words[0]):
            with suppress(Exception):  # the child reports it
                import_module(command.function.rpartition(".")[0])
        gc.freeze()  # children share this memory: their collectors do not write to it
        if (child := os.fork()) == 0:
            os.dup2(out, 1)
            os.dup2(errors, 2)
            os.fchdir(folder)
            for name in os.listdir("/proc/self/fd"):
                if int(name) > 2:
                    with suppress(OSError):  # that of listdir itself is closed already
                        os.close(int(name))
            os.environ.clear()
            os.environ.update(environment)
            LoopbackConnector.shortcut = staticmethod(host_here.run)
            _run(command, words)
        for sent in (out, errors, folder):
            os.close(sent)
        self._commands[child] = socket.socket(fileno=connection)
        self._events.register(self._commands[child], EVENT_READ, child)
        self._events.register(forks.end_of(child), EVENT_READ, child)

    def _end(self, ended: int, child: int) -> None:
        self._events.unregister(ended)
        os.close(ended)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        with self._commands.pop(child) as connection, suppress(OSError):
            with suppress(KeyError):
                self._events.unregister(connection)
            connection.send(str(code).encode())


def _run(command: Command | None, words: list[str]) -> NoReturn:
    line = [*PROGRAM, *words, "--json"]
    try:
        if command is None:
            raise UsageError(words[0])
        typed = command.parse(words[1:]) | {"json": True}
    except UsageError:  # the program itself knows more ways to type a command, and explains errors
        os.execv(line[0], line)  # noqa: S606
    typed |= {"inventory": None} if command.cluster else {}
    sys.argv, sys.orig_argv = ["-c", *line[4:]], line
    os.environ.pop("MPLBACKEND", None)  # as in program.py
    code = 1
    try:
        code = exit_code(lambda: command(typed), as_json=True)
        atexit._run_exitfuncs()
        sys.stdout.flush()
    except Exception:  # with FAULTLINE_DEBUG=1
        traceback.print_exc()
    finally:
        os._exit(code)
