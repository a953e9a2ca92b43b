"""Answer the requests that the agent passes on, one after another."""

import json
import os
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

from faultline_common.protocol.frames import READ_BYTES, Frame, FrameBuffer, Kind
from faultline_common.protocol.messages import (
    BaseRequest,
    Failure,
    Progress,
    RequestError,
    decode,
    dumps,
)

#: The Python environment that this process was started from.
ENVIRONMENT = os.fsencode(os.path.realpath(sys.prefix))
#: The function with which the running request can report its progress to the sender.
progress_listener: ContextVar[Callable[[Progress], None]] = ContextVar("progress_listener")


def serve(connection: socket.socket, run: Callable[[BaseRequest[Any, Any]], object]) -> None:
    """Answer each request with the result of `run(request)`, until the connection closes."""
    buffer = FrameBuffer()
    with suppress(ConnectionError):
        while data := connection.recv(READ_BYTES):
            for frame in buffer.feed(data):
                if frame.kind == Kind.PING:
                    connection.sendall(frame._replace(payload=ENVIRONMENT).pack())
                else:
                    _answer(connection, frame, run)


def _answer(
    connection: socket.socket, frame: Frame, run: Callable[[BaseRequest[Any, Any]], object]
) -> None:
    def send(kind: Kind, payload: bytes) -> None:
        connection.sendall(Frame(frame.number, kind, payload).pack())

    progress_listener.set(lambda progress: send(Kind.PROGRESS, dumps(progress)))
    try:
        result = run(decode(json.loads(frame.payload)))
        if isinstance(result, Iterator):
            for item in result:
                if isinstance(item, bytes):
                    send(Kind.BYTES, item)
                else:
                    send(Kind.ITEM, dumps(item))
            result = None
        send(Kind.RESULT, dumps(result))
    except Exception as error:
        send(Kind.FAILURE, dumps(failure_of(error)))


def failure_of(error: Exception) -> Failure:
    if isinstance(error, RequestError):
        return Failure(kind=error.kind, message=str(error))
    if isinstance(error, ImportError):
        message = f"The host's software is damaged: {error}. Run `fab provision` to repair it."
        return Failure(kind="failed", message=message)

    message = str(error) if isinstance(error, OSError) else repr(error)
    return Failure(kind="failed", message=message)
