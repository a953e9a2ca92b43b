"""A fake server that takes over a Redis port and answers every request with the same bytes."""

from __future__ import annotations

import socket
import threading
from types import TracebackType


class FalseServer:
    """Sends ``reply`` for each request, and then closes the connection if ``closes`` is set."""

    def __init__(self, port: int, reply: bytes = b"", *, closes: bool = False) -> None:
        self.reply, self.closes = reply, closes
        self._listener = socket.create_server(("127.0.0.1", port))
        self._open: list[socket.socket] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self) -> FalseServer:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        tb: TracebackType | None,
    ) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        for connection in self._open:
            connection.close()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:  # the listener was closed
                return
            self._open.append(connection)
            threading.Thread(target=self._answer, args=(connection,), daemon=True).start()

    def _answer(self, connection: socket.socket) -> None:
        try:
            while connection.recv(1 << 20):
                connection.sendall(self.reply)
                if self.closes:
                    connection.close()
                    return
        except OSError:  # closed by either side
            return
