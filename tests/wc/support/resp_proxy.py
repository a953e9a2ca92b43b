"""A proxy that sits in front of a real Redis server, and can fake or drop its replies."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import BinaryIO, cast

#: A function that decides how to handle a request. It receives the command (in upper case) and
#: its arguments. It returns a fake reply, None to forward the request, or b"" to close the
#: connection without forwarding the request.
Rule = Callable[[list[bytes]], bytes | None]


class RespProxy:
    """A proxy that listens on ``port`` and calls ``rule`` to decide how to handle each request.

    To lose a reply after Redis has carried out the request, make ``lost`` return "breaks" (close
    the connection) or "silent" (keep it open).
    """

    def __init__(self, upstream: int) -> None:
        self._upstream = upstream
        self._server = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._server.getsockname()[1]
        self.rule: Rule = lambda _: None
        self.lost: Callable[[list[bytes]], str] = lambda _: ""
        self.requests: list[list[bytes]] = []
        self._sockets: list[socket.socket] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._server.accept()
            except OSError:  # the listener was closed
                return
            server = socket.create_connection(("127.0.0.1", self._upstream))
            self._sockets += [client, server]
            threading.Thread(target=self._serve, args=(client, server), daemon=True).start()

    def _serve(self, client: socket.socket, server: socket.socket) -> None:
        requests_in = cast(BinaryIO, client.makefile("rb"))
        replies_in = cast(BinaryIO, server.makefile("rb"))
        try:
            while words := self._request(requests_in):
                self.requests.append(words)
                if (answer := self.rule(words)) is None:
                    packed = b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
                    server.sendall(b"*%d\r\n%s" % (len(words), packed))
                    answer = _reply(replies_in)
                    failure = self.lost(words)
                    if failure == "silent":
                        continue
                    answer = b"" if failure else answer
                if not answer:
                    return
                client.sendall(answer)
        except (OSError, ValueError):
            return
        finally:
            client.close()
            server.close()

    def _request(self, stream: BinaryIO) -> list[bytes]:
        if not (line := stream.readline()):
            return []
        words = []
        for _ in range(int(line[1:])):
            length = int(stream.readline()[1:])
            words.append(stream.read(length + 2)[:-2])
        return [words[0].upper(), *words[1:]]

    def close(self) -> None:
        with suppress(OSError):
            self._server.shutdown(socket.SHUT_RDWR)  # this interrupts accept()
        self._server.close()
        for one in self._sockets:
            one.close()


def _reply(stream: BinaryIO) -> bytes:
    line: bytes = stream.readline()
    if line[:1] == b"$" and int(line[1:]) >= 0:
        return line + stream.read(int(line[1:]) + 2)
    if line[:1] == b"*" and int(line[1:]) > 0:
        return line + b"".join(_reply(stream) for _ in range(int(line[1:])))
    return line
