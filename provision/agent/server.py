"""The agent, which answers requests until its standard input is closed.

The agent's main process only passes frames between the controller and its handlers (handlers.py).
It starts a handler whenever all are busy, so no request waits for another.
"""

import gc
import os
import select
from contextlib import suppress
from typing import BinaryIO

from faultline_common.protocol.frames import HELLO, READ_BYTES, Frame, FrameBuffer, Kind
from faultline_common.protocol.messages import Destination, ErrorKind, Failure, dumps, loads
from faultline_common.protocol.responder import failure_of
from provision.agent import handlers
from provision.agent.handlers import Handler

STDIN = 0
STDOUT = 1
STDERR = 2
#: The number of new objects that triggers a garbage collection. Python's default is far lower, but
#: a handler's imports create many objects and hardly any garbage.
GC_THRESHOLD = 50_000
#: How many items of one stream may be on their way. This limits the controller's memory.
WINDOW_ITEMS = 16
#: How often an idle agent checks whether its host has been destroyed or reinstalled.
CHECK_MILLISECONDS = 1000


class Agent:
    def __init__(self, folder: str, requests: int, replies: BinaryIO) -> None:
        self._folder = folder
        self._requests = requests
        self._replies = replies
        self._received = FrameBuffer()
        self._installation = _installation()
        #: The handlers, oldest first. Older ones have already imported what requests need.
        self._handlers: list[Handler] = []
        #: The children that have been killed. One that waits for a stalled disk exits only later.
        self._dying: set[int] = set()

    def serve(self) -> None:
        """Pass frames on until the connection closes. Exiting then ends the handlers."""
        with suppress(ConnectionError):
            self._replies.write(HELLO)
            self._replies.flush()
            while self._step():
                self._dying = {pid for pid in self._dying if not _reap(pid)}

    def _step(self) -> bool:
        """Wait for the next events and handle them. Return False once the agent should exit."""
        events = self._wait()
        for handler in list(self._handlers):
            if handler.held and handler.is_late() and handler.connection.fileno() not in events:
                self._reassign(handler, handler.held, afresh=True)
        if not events:
            return bool(self._busy()) or not self._is_outdated()

        # Handlers come first, so that a request is not given to one that has just died.
        for handler in list(self._handlers):
            if handler.connection.fileno() in events:
                self._exchange_with(handler)

        if self._requests in events:
            data = os.read(self._requests, READ_BYTES)
            if not data:
                return False
            for frame in self._received.feed(data):
                self._obey(frame)
        return True

    def _wait(self) -> dict[int, int]:
        poll = select.poll()
        poll.register(self._requests, select.POLLIN)
        for handler in self._handlers:
            if handler.unsent:
                poll.register(handler.connection, select.POLLOUT)
            elif handler.unused_items < WINDOW_ITEMS:
                poll.register(handler.connection, select.POLLIN)
        return dict(poll.poll(CHECK_MILLISECONDS))

    def _busy(self) -> dict[int, Handler]:
        """Return the handlers that are running a request, by the request's number."""
        return {
            handler.request: handler for handler in self._handlers if handler.request is not None
        }

    def _is_outdated(self) -> bool:
        return _installation() != self._installation

    def _obey(self, frame: Frame) -> None:
        """Act on a frame from the controller."""
        if frame.kind == Kind.REQUEST:
            self._start(frame)
            return

        handler = self._busy().get(frame.number)
        if handler is None:  # the request has just ended
            return
        if frame.kind == Kind.MORE:
            handler.unused_items -= 1
        else:
            self._discard(handler, "The request was cancelled.")

    def _start(self, frame: Frame) -> None:
        if self._is_outdated():
            self._fail(frame.number, "outdated", "The host's software has just been replaced.")
            return

        address, _, request = frame.payload.partition(b"\n")
        self._assign(frame._replace(payload=request), loads(address, Destination | None))

    def _assign(
        self, request: Frame, destination: Destination | None, *, afresh: bool = False
    ) -> None:
        """Give a request to a handler. ``afresh`` rules out any process that is already running."""
        handler = None if afresh else self._idle_handler(destination)
        if handler is None:
            try:
                handler = handlers.start(self._folder, destination, may_connect=not afresh)
            except Exception as error:
                self._send(Frame(request.number, Kind.FAILURE, dumps(failure_of(error))))
                return
            self._handlers.append(handler)
        handler.begin(request)

    def _idle_handler(self, destination: Destination | None) -> Handler | None:
        for handler in self._handlers:
            if handler.request is None and handler.destination == destination:
                return handler
        return None

    def _reassign(self, handler: Handler, request: Frame, *, afresh: bool) -> None:
        """Replace a handler that is not fit for the request that we have held back from it."""
        handler.request = None
        self._discard(handler, "")
        self._assign(request, handler.destination, afresh=afresh)

    def _exchange_with(self, handler: Handler) -> None:
        """Send a handler more of its request, or pass on more of its reply."""
        try:
            if handler.unsent:
                handler.unsent = handler.unsent[handler.connection.send(handler.unsent) :]
                return
            data = handler.connection.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""

        if not data and handler.held:  # a process may exit rather than take another request
            self._reassign(handler, handler.held, afresh=handler.is_new)
        elif not data:
            self._discard(handler, "The command was killed.")
        for frame in handler.received.feed(data):
            self._forward(handler, frame)

    def _forward(self, handler: Handler, frame: Frame) -> None:
        if frame.number != handler.request:  # a handler may only answer its own request
            return

        if handler.held:
            # Under the bootstrap, the agent itself does not run in the host's environment.
            if os.fsdecode(frame.payload) == os.path.realpath(f"{self._folder}/env"):
                handler.release(handler.held)
            else:  # the server has yet to be restarted with the new code
                self._reassign(handler, handler.held, afresh=True)
            return

        self._send(frame)
        handler.unused_items += 1
        if frame.is_last:
            handler.request = None
            handler.unused_items = 0

    def _discard(self, handler: Handler, reason: str) -> None:
        """End a handler. If it was running a request, fail that with the given reason."""
        self._handlers.remove(handler)
        handler.kill()
        if handler.pid is not None:
            self._dying.add(handler.pid)
        if handler.request is not None:
            self._fail(handler.request, "crashed", reason)

    def _fail(self, number: int, kind: ErrorKind, message: str) -> None:
        self._send(Frame(number, Kind.FAILURE, dumps(Failure(kind=kind, message=message))))

    def _send(self, frame: Frame) -> None:
        self._replies.write(frame.pack())
        self._replies.flush()


def _installation() -> tuple[str, int] | None:
    """Identify the code that a new agent would run, or return None if it has been removed."""
    with suppress(OSError):
        return os.path.realpath(__file__), os.stat(__file__).st_ino
    return None


def _reap(pid: int) -> bool:
    reaped_pid, _status = os.waitpid(pid, os.WNOHANG)
    return reaped_pid == pid


def main(folder: str) -> None:
    # Move the connection off the standard streams, so that nothing else reads or writes it.
    requests = os.dup(STDIN)
    replies = open(os.dup(STDOUT), "wb")  # noqa: SIM115 - it stays open until we exit
    with open(os.devnull, "rb") as null:
        os.dup2(null.fileno(), STDIN)
    os.dup2(STDERR, STDOUT)

    gc.freeze()  # otherwise, each handler's first collection would copy all of our memory
    gc.set_threshold(GC_THRESHOLD)
    gc.enable()
    Agent(folder, requests, replies).serve()
    os._exit(0)  # the controller waits for this, and finalizing takes longer than a request
