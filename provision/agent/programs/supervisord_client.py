"""Call supervisord's XML-RPC methods with its own client, through its Unix socket."""

import socket
from http.client import HTTPException
from typing import Any
from xml.parsers.expat import ExpatError
from xmlrpc.client import Error, Fault, ServerProxy

from supervisor.xmlrpc import Faults, SupervisorTransport, UnixStreamHTTPConnection

ANSWER_SECONDS = 30.0
#: The errors that mean there is nothing to start or stop.
NOTHING_TO_DO = (Faults.ALREADY_STARTED, Faults.NOT_RUNNING)


class _Connection(UnixStreamHTTPConnection):  # type: ignore[misc]
    """A connection with a time limit. Without one, a paused supervisord would block us forever."""

    def __init__(self, path: str) -> None:
        super().__init__("localhost")
        self.socketfile = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(ANSWER_SECONDS)
        self.sock.connect(self.socketfile)


def call(folder: str, method: str, *arguments: str | bool) -> Any:
    """Return the result of a method, or False if there was nothing to start or stop.

    Raises OSError if supervisord does not respond, or rejects the call.
    """
    path = f"{folder}/run/supervisor.sock"
    transport = SupervisorTransport(serverurl=f"unix://{path}")
    transport._get_connection = lambda: _Connection(path)

    try:
        with ServerProxy("http://localhost", transport) as server:
            return getattr(server.supervisor, method)(*arguments)
    except Fault as fault:
        if fault.faultCode in NOTHING_TO_DO:
            return False
        raise OSError(f"supervisord rejected {method}: {fault.faultString}") from None
    except (OSError, HTTPException, Error, ExpatError) as error:
        raise OSError(
            f"supervisord is not responding. Run `fab provision`. The error was: {error}"
        ) from None
