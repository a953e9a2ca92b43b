"""Answer the requests that a host's agent passes to the word count.

Importing the word count takes longer than most commands, so this server does it once and forks a
child for each connection. If the server is not responding, the agent starts it with --stdin.
"""

from __future__ import annotations

import ast
import gc
import os
import resource
import select
import signal
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import msgspec

from faultline_common import monotonic_waits
from faultline_common.protocol import responder
from faultline_common.protocol.messages import Progress, RequestError
from wc import plugins, requests
from wc.host import host_program
from wc.host.config import Config
from wc.protocol.server_address import SOCKET
from wc.requests.local_host import EXPECTED_ERRORS, LocalHost, describe
from wc.requests.word_count_request import WordCountRequest

#: A child that has grown beyond this exits after its request, to give the memory back.
REUSED_KIB = 128 * 1024
#: These libraries cache credentials and listings, so a child that has used one also exits.
STORAGE_CLIENTS = {"fsspec", "obstore"}
#: A module that is slow to import, and that few requests need.
NOT_PRELOADED = "wc.stream.watched_folder"


class Session:
    """Answers one connection's requests, each with the configuration as it is at the time."""

    def __init__(self, connection: socket.socket, config: Path) -> None:
        self._connection = connection
        self._config = config
        self._environment = dict(os.environ)

    def serve(self) -> None:
        """Answer requests until the connection closes, and then kill this process's group."""
        threading.Thread(target=self._end_on_hangup, daemon=True).start()
        try:
            responder.serve(self._connection, self._run)
        finally:
            os.killpg(0, signal.SIGKILL)

    def _end_on_hangup(self) -> None:
        poll = select.poll()
        poll.register(self._connection, select.POLLHUP)
        poll.poll()
        os.killpg(0, signal.SIGKILL)

    def _run(self, request: Any) -> object:
        with ExitStack() as stack:
            reply = request.run(stack.enter_context(self._host_for(request)))
            if isinstance(reply, Iterator):  # it needs the host until it is exhausted
                return _stream(reply, stack.pop_all())
            return reply

    @contextmanager
    def _host_for(self, request: WordCountRequest[Any]) -> Iterator[LocalHost]:
        """Provide the host for one request, and leave nothing behind for the next."""
        listener = responder.progress_listener.get()  # the request's threads would not find it

        def report(done: int, total: int = 0) -> None:
            listener(Progress(done=done, total=total))

        if request.many_files:
            gc.disable()
        try:
            with closing(LocalHost.load(self._config, report)) as host:
                yield host
        except EXPECTED_ERRORS as error:
            raise RequestError("failed", describe(error)) from None
        finally:
            if request.runs_app or STORAGE_CLIENTS & sys.modules.keys() or _is_large():
                self._connection.shutdown(socket.SHUT_RD)  # the reply can still be sent
            else:
                gc.enable()
                os.environ.clear()  # loading the configuration has added the credentials
                os.environ.update(self._environment)


def _stream(items: Iterator[object], cleanup: ExitStack) -> Iterator[object]:
    with cleanup:
        yield from items


def _is_large() -> bool:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss > REUSED_KIB


def preload() -> None:
    """Do the work that nearly every request needs, once, on behalf of all children."""
    # Requests and replication modes import their code lazily, so import it all now.
    for path in Path(requests.__file__).parent.glob("[a-z]*.py"):
        import_module(f"{requests.__name__}.{path.stem}")
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.ImportFrom) and node.module and node.module != NOT_PRELOADED:
                __import__(node.module, fromlist=[alias.name for alias in node.names])
    for mode in ("wait", "raft"):
        plugins.load(mode)

    "".encode("idna")  # loads a codec that the first connection to Redis needs
    msgspec.json.Decoder(Config)  # analyzes the type


def _fork_sessions(config: Path) -> None:
    """Listen on a socket that only this user can access, and fork a child for each connection."""
    Path(SOCKET).unlink(missing_ok=True)
    listener = socket.create_server(SOCKET, family=socket.AF_UNIX)
    os.chmod(SOCKET, 0o600)
    print(f"{SOCKET}: ready", flush=True)

    signal.signal(signal.SIGCHLD, _reap)
    gc.freeze()  # keep the children's garbage collectors from dirtying shared pages
    while True:
        connection, _ = listener.accept()
        with connection:
            if os.fork() == 0:
                listener.close()
                os.setsid()  # a request outlives a restart of the server
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                Session(connection, config).serve()


def _reap(*_: object) -> None:
    """Reap the children. If we ignored SIGCHLD, their CPU time would not be added to ours."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def main() -> None:
    parser = host_program.parser("wc.cli.server", __doc__, "1 the socket cannot be opened")
    parser.add_argument("--stdin", action="store_true", help="Serve the socket on standard input.")
    options = parser.parse_args()
    config = options.config.absolute()
    os.chdir(config.parents[1])
    monotonic_waits.install()

    if options.stdin:
        with suppress(PermissionError):  # we already lead a session
            os.setsid()
        connection = socket.socket(fileno=os.dup(0))
        with open(os.devnull, "rb") as null:  # an app must not be able to read the requests
            os.dup2(null.fileno(), 0)
        Session(connection, config).serve()
    else:
        preload()
        _fork_sessions(config)


if __name__ == "__main__":
    main()
