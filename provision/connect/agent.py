"""Send requests to the agent on a host (provision/agent/) and read its replies.

The agent is started by the first request, and stays in the active `AgentPool`. If it has gone away,
the next request starts another. A request is only ever sent again if it certainly has not run.
"""

import json
import math
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager, suppress
from queue import Empty
from typing import Any, TypedDict, Unpack

from faultline_common.protocol.frames import Frame, Kind
from faultline_common.protocol.messages import (
    BaseRequest,
    Destination,
    ErrorKind,
    Failure,
    Progress,
    dumps,
    encode,
    loads,
    reply_type,
)
from faultline_common.wording import sentence
from provision.agent.protocol import Greet
from provision.connect import bootstrap
from provision.connect.agent_connection import NO_PYTHON, AgentConnection, Inbox, Launch
from provision.connect.agent_pool import AgentPool, active_pool
from provision.connect.contract import (
    CommandTimedOut,
    ConnectionFailed,
    Connector,
    ConnectorError,
)

NOT_PROVISIONED = "The host is not provisioned. Run `fab provision`."
#: The longest single wait, in seconds. If Ctrl-C arrives just before a wait, or in another thread,
#: Python does not handle it until the wait is over.
SIGNAL_SECONDS = 0.2
#: How long the agent may take to confirm a cancellation, before the connection counts as lost.
CANCEL_SECONDS = 5


class AgentError(ConnectorError):
    """The host is reachable, but the request failed. `cause` is a machine-readable reason."""

    def __init__(self, host: str, cause: ErrorKind, reason: str) -> None:
        self.cause = cause
        self.reason = NOT_PROVISIONED if cause == "not_provisioned" else reason
        super().__init__(f"{host}: {self.reason}")


class CallOptions(TypedDict, total=False):
    """How to send a request.

    - `destination`: the unprivileged server that answers it, instead of the agent itself.
    - `on_progress`: a function that receives the request's progress.
    - `outside`: give the request network access beyond the cluster.
    - `python`: a shell expression for the host's interpreter. If it is given, the request goes to
      an agent of our own release, even if the installed one is missing or broken (bootstrap.py).
    - `pool`: the pool that keeps the agent, instead of the active one.
    """

    destination: Destination | None
    on_progress: Callable[[Progress], None] | None
    outside: bool
    python: str
    pool: AgentPool | None


def start(connector: Connector, folder: str, pool: AgentPool) -> None:
    """Start a host's installed agent ahead of the first request, unless it is running."""
    pool.connection(connector, Launch(_installed_command(folder)), outside=False)


def call[R](
    connector: Connector,
    folder: str,
    request: BaseRequest[Any, R],
    **options: Unpack[CallOptions],
) -> R:
    """Run a request on the host whose data directory is `folder`, and return the result.

    Raises AgentError if the request fails, CommandTimedOut if it takes too long, or
    ConnectionFailed if the host is unreachable.
    """
    (last_frame,) = _reply(connector, folder, request, request.timeout(), options)
    result: R = _decode(connector, last_frame, reply_type(type(request)))
    return result


def follow[R](
    connector: Connector,
    folder: str,
    request: BaseRequest[Any, Iterator[R]],
    **options: Unpack[CallOptions],
) -> Generator[R]:
    """Yield the items of a streaming request. Closing the generator ends the request.

    Raises AgentError if the request fails, or ConnectionFailed if the host is unreachable.
    """
    item_type = reply_type(type(request))
    with closing(_reply(connector, folder, request, None, options)) as frames:
        for frame in frames:
            if not frame.is_last:
                yield _decode(connector, frame, item_type)


def _reply(
    connector: Connector,
    folder: str,
    request: BaseRequest[Any, Any],
    seconds: float | None,
    options: CallOptions,
) -> Generator[Frame]:
    """Send a request to a host's agent, and yield its items and its result."""
    shared_pool = options.get("pool") or active_pool()
    pool = shared_pool or AgentPool()
    outside = options.get("outside", False)
    if python := options.get("python"):
        launch = bootstrap.launch(python, folder, is_local=connector.is_local)
    else:
        launch = Launch(_installed_command(folder))

    try:
        yield from _send(connector, pool, launch, outside, request, seconds, options)
    finally:
        if shared_pool is None:
            pool.close()


def _send(
    connector: Connector,
    pool: AgentPool,
    launch: Launch,
    outside: bool,
    request: BaseRequest[Any, Any],
    seconds: float | None,
    options: CallOptions,
) -> Generator[Frame]:
    """Send a request to the agent that `launch` starts, and replace that agent if it has gone."""
    connector.require_usable()
    connection = pool.connection(connector, launch, outside=outside)
    if connector in connection.checked_by or _still_responds(connector, connection):
        with suppress(_NotSent):
            yield from _Exchange(connector, connection, request, seconds, options).frames()
            return

    if connection.is_open:  # an outdated agent exits once it is idle
        pool.retire(connection)
    connection = pool.connection(connector, launch, outside=outside)
    yield from _Exchange(connector, connection, request, seconds, options).frames()


def _still_responds(connector: Connector, connection: AgentConnection) -> bool:
    """Check an agent that an earlier command left running, with a request that is safe to lose.

    A host that was reset or cut off says nothing until we send something. The check also stands in
    for the greeting of a new connection.
    """
    if connection.is_unused and connector.is_local:  # `start` has only just started it
        connection.checked_by.add(connector)
        return True

    greeting = None if connector.is_local else connector.greeting
    greet = Greet(command=greeting.command if greeting else "")
    try:
        (result,) = _Exchange(connector, connection, greet, greet.timeout(), {}).frames()
    except _Interrupted:
        raise
    except ConnectorError:
        return False

    if greeting:
        greeting.receive(_decode(connector, result, str))
    connection.checked_by.add(connector)
    return True


class _NotSent(ConnectionFailed):
    """The agent has gone or is outdated, and has not run the request."""


class _Interrupted(ConnectionFailed):
    """Another thread has closed the connector."""


class _Exchange:
    """One request, from sending it to the last frame of its reply."""

    def __init__(
        self,
        connector: Connector,
        connection: AgentConnection,
        request: BaseRequest[Any, Any],
        seconds: float | None,
        options: CallOptions,
    ) -> None:
        self._connector = connector
        self._host = connector.host.name
        self._connection = connection
        self._request = request
        self._seconds = seconds
        self._deadline = math.inf if seconds is None else time.monotonic() + seconds
        self._options = options
        self._inbox = Inbox()
        self._is_interrupted = False
        self._has_ended = False

    def frames(self) -> Generator[Frame]:
        """Yield the reply's items and then its result. Leaving early cancels the request."""
        address = dumps(self._options.get("destination"))
        payload = b"\n".join([address, json.dumps(encode(self._request)).encode()])

        with self._connector.on_close(self._interrupt):
            number = self._connection.submit(payload, self._inbox)
            if number is None:
                raise self._closed_error(was_sent=False)
            try:
                yield from self._receive(number)
            except CommandTimedOut:
                self._cancel_or_disconnect(number)
                raise
            finally:
                if not self._has_ended:
                    self._connection.send(Frame(number, Kind.CANCEL))
                self._connection.forget(number)

    def _interrupt(self) -> None:
        self._is_interrupted = True
        self._inbox.put(None)

    def _receive(self, number: int) -> Iterator[Frame]:
        on_progress = self._options.get("on_progress")
        while not (frame := self._next_frame()).is_last:
            self._connection.send(Frame(number, Kind.MORE))
            if frame.kind != Kind.PROGRESS:
                yield frame
            elif on_progress:
                on_progress(_decode(self._connector, frame, Progress))

        if frame.kind == Kind.FAILURE:
            failure: Failure = _decode(self._connector, frame, Failure)
            if failure.kind == "outdated":
                raise _NotSent(f"{self._host}: {failure.message} Try again.")
            raise AgentError(self._host, failure.kind, failure.message)
        yield frame

    def _next_frame(self) -> Frame:
        try:
            frame = self._take(self._deadline)
        except Empty:
            name = type(self._request).__name__
            raise CommandTimedOut(self._host, name, self._seconds or 0) from None

        if self._is_interrupted:
            raise _Interrupted(f"{self._host}: interrupted")
        if frame is None:
            raise self._closed_error(was_sent=True)
        return frame

    def _take(self, deadline: float) -> Frame | None:
        """Return the next entry in the inbox. Raises Empty if none arrives before the deadline."""
        while (remaining := deadline - time.monotonic()) > 0:
            with suppress(Empty):
                frame = self._inbox.get(timeout=min(remaining, SIGNAL_SECONDS))
                self._has_ended = frame.is_last if frame else not self._connection.is_open
                return frame
        raise Empty

    def _cancel_or_disconnect(self, number: int) -> None:
        """Have the agent kill the request. If it does not confirm that, give up on the agent."""
        if not self._connection.send(Frame(number, Kind.CANCEL)):
            return

        deadline = time.monotonic() + CANCEL_SECONDS
        try:
            while not self._has_ended:
                self._take(deadline)
        except Empty:
            self._connection.close()

    def _closed_error(self, *, was_sent: bool) -> ConnectorError:
        """Explain why the connection closed before the reply was complete."""
        exit_code, last_error = self._connection.close()
        if self._connection.has_started and was_sent:
            return ConnectionFailed(
                f"{self._host}: The connection was lost while a command was running. The command"
                " may or may not have taken effect. Try again."
            )
        if self._connection.has_started:
            return _NotSent(f"{self._host}: The connection was lost. Try again.")

        self._connector.run(":", outside=True)  # explains any problem with the login or with sudo
        if exit_code == NO_PYTHON:
            return AgentError(self._host, "not_provisioned", NOT_PROVISIONED)
        detail = sentence(last_error or f"It exited with code {exit_code}")
        message = f"The agent did not start. {detail}"
        if not self._options.get("python"):  # otherwise, provisioning is what has failed
            message += " Run `fab provision` to repair the host."
        return AgentError(self._host, "crashed", message)


def _decode(connector: Connector, frame: Frame, value_type: Any) -> Any:
    if frame.kind == Kind.BYTES:
        return frame.payload
    try:
        return loads(frame.payload, value_type)
    except ValueError as error:
        message = f"The host's reply is not valid: {error}. Run `fab provision`."
        raise AgentError(connector.host.name, "crashed", message) from None


@contextmanager
def ignore_unprovisioned() -> Iterator[None]:
    """Suppress the error that is raised when a host is not provisioned."""
    try:
        yield
    except AgentError as error:
        if error.cause != "not_provisioned":
            raise


def _installed_command(folder: str) -> str:
    """Return a shell command that starts the installed agent, or exits with NO_PYTHON."""
    python = f"{folder}/env/bin/python"
    package = f"{folder}/env/lib/python3*/site-packages/provision/agent"
    is_installed = f"[ -x {python} ] && [ -d {package} ]"
    agent = f"{python} -I -m provision.agent {folder}"
    return f"{is_installed} || exit {NO_PYTHON}; exec {agent}"
