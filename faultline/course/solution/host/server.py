"""A driver's socket, on which the host's agent passes on the controller's requests."""

from __future__ import annotations

import ctypes
import os
import signal
import socket
import socketserver
from collections.abc import Callable
from pathlib import Path
from typing import Any, BinaryIO, NoReturn

from faultline.course.solution.host import mistakes, requests  # noqa: F401 - not again for each one
from faultline.course.solution.host.program_settings import Program
from faultline.course.solution.host.replica import Replica
from faultline_common.protocol import responder
from faultline_common.protocol.messages import RequestError, dumps, loads
from wc.protocol.solution_requests import DRIVER_SOCKET, DriverRequest

#: How long after its deadline a request's process is killed, if it could not even report a hang.
GRACE_SECONDS = 5
PR_SET_PDEATHSIG = 1


class Server(socketserver.ForkingMixIn, socketserver.UnixStreamServer):
    """Forks a process for each connection, which in turn forks one for each request.

    A replica's counts therefore cannot come from memory, and the solution can hang or crash.
    """

    max_children = 1000  # each `Cluster` keeps a connection, and at the limit the driver would wait

    def __init__(self, program: Program, update_code: Callable[[], None]) -> None:
        Path(DRIVER_SOCKET).unlink(missing_ok=True)
        super().__init__(DRIVER_SOCKET, socketserver.BaseRequestHandler)
        self._program = program
        self._update_code = update_code

    def finish_request(self, request: Any, client_address: object) -> None:  # noqa: ARG002
        """Serve one connection. socketserver calls that a request."""
        self.socket.close()
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)  # do not outlive the driver
        responder.serve(request, lambda received: self._run_in_child(received, request))

    def _run_in_child(self, request: Any, connection: socket.socket) -> object:
        self._update_code()  # so that a request never runs code that has been replaced

        read_end, write_end = os.pipe()
        child = os.fork()
        if child == 0:
            connection.close()
            os.close(read_end)
            _answer(self._program, request, open(write_end, "wb"))  # noqa: SIM115 - it never returns

        os.close(write_end)
        with open(read_end, "rb") as pipe:
            line = pipe.readline()  # a process that the solution started may keep the pipe open
        os.waitpid(child, 0)

        if not line.endswith(b"\n"):
            raise RequestError("crashed", "The request's process was killed.")
        result, error = loads(line, tuple[Any, str])
        if error:
            raise RequestError("failed", error)
        return result


def _answer(program: Program, request: DriverRequest[Any], pipe: BinaryIO) -> NoReturn:
    """Run a request in this new process, write its result or its error to the pipe, and exit."""

    def finish(result: object, error: str = "") -> NoReturn:
        pipe.write(dumps([result, error]) + b"\n")
        pipe.flush()
        os._exit(0)

    def fail(error: str) -> NoReturn:
        if replica.state is None:
            finish(None, error)
        replica.state.error = error  # report whatever was found out before the error
        finish(replica.state)

    try:
        signal.alarm(int(request.patience) + GRACE_SECONDS)  # in case even the timer cannot run
        replica = Replica(program)
        try:
            with mistakes.deadline(request.patience, fail):
                result = request.run(replica)
        except BaseException as error:
            fail(mistakes.describe(error, replica.calls.solution.doing))
        finish(result)
    finally:
        os._exit(1)
