"""Create sockets, and resolve the hosts' names, inside a local host's network namespace."""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from fcntl import ioctl
from functools import wraps
from typing import Any

from faultline.testing.socket_source import SocketSource

#: The ioctl that returns a file descriptor for a socket's network namespace.
SIOCGSKNS = 0x894C
#: Maps a host's name to its address in each network namespace, which is identified by its inode.
_addresses: dict[str, dict[int, str]] = {}


class _ThreadState(threading.local):
    #: Where this thread's sockets come from, if it cannot enter their namespace itself.
    source: SocketSource | None = None


_thread = _ThreadState()
_original_socket_init = socket.socket.__init__
_original_thread_start = threading.Thread.start


@contextmanager
def sockets_from(source: SocketSource) -> Iterator[None]:
    """Make this thread's Python code get its sockets from ``source``. This works without root."""
    socket.socket.__init__ = _init_socket_inside  # type: ignore[method-assign]
    threading.Thread.start = _start_thread_inside  # type: ignore[method-assign]

    previous_source = _thread.source
    _thread.source = source
    try:
        yield
    finally:
        _thread.source = previous_source


def _start_thread_inside(self: threading.Thread) -> None:
    """Start a thread that creates its sockets in the calling thread's network namespace.

    New threads only inherit the namespace automatically when faultline runs as root. This function
    emulates that behavior for unprivileged users.
    """
    if source := _thread.source:
        original_run = self.run

        def run_inside() -> None:
            _thread.source = source
            original_run()

        self.run = run_inside  # type: ignore[method-assign]

    _original_thread_start(self)


def _init_socket_inside(
    self: socket.socket,
    family: int = -1,
    type: int = -1,
    proto: int = -1,
    fileno: int | None = None,
) -> None:
    """Like `socket.__init__`, but create the socket in the calling thread's chosen namespace."""
    if fileno is None and _thread.source:
        fileno = _thread.source.create(family, type, proto)
    _original_socket_init(self, family, type, proto, fileno)


def _thread_network() -> int:
    """Return the inode of the network namespace in which this thread creates its sockets."""
    if _thread.source:
        return _thread.source.network
    return os.stat("/proc/thread-self/ns/net").st_ino


def socket_network(connection: socket.socket) -> int | None:
    """Return the inode of a socket's network namespace.

    Return None if the namespace belongs to another user, such as root.
    """
    try:
        namespace = ioctl(connection, SIOCGSKNS)
    except OSError:
        return None

    try:
        return os.fstat(namespace).st_ino
    finally:
        os.close(namespace)


def register_names(addresses: Mapping[str, str]) -> None:
    """Make the given names resolve for all threads in the current thread's network namespace.

    Such threads still see the machine's /etc/hosts, so we translate names in the `socket` module.
    """
    if not _addresses:  # this is the first call
        _patch_socket_module()

    for name, address in addresses.items():
        _addresses.setdefault(name, {})[_thread_network()] = address


def _patch_socket_module() -> None:
    """Make every function and method that accepts a host's name translate it first."""
    for name in ("getaddrinfo", "gethostbyname", "gethostbyname_ex"):
        setattr(socket, name, _wrap_lookup(getattr(socket, name)))
    for name in ("bind", "connect", "connect_ex", "sendto", "sendmsg"):
        setattr(socket.socket, name, _wrap_method(getattr(socket.socket, name)))


def _translate(host: object) -> object:
    """Return a host's address if its name is registered in this network, or else ``host``."""
    name = host.decode("latin-1") if isinstance(host, bytes) else host
    if not isinstance(name, str) or not _addresses.get(name):
        return host
    return _addresses[name].get(_thread_network(), host)


def _wrap_lookup[T](function: Callable[..., T]) -> Callable[..., T]:
    """Wrap a function whose first argument is a host."""

    @wraps(function)
    def lookup(host: object, *arguments: object, **options: object) -> T:
        return function(_translate(host), *arguments, **options)

    return lookup


def _wrap_method[T](method: Callable[..., T]) -> Callable[..., T]:
    """Make a socket method translate the host in its last argument, if that is (host, port)."""

    @wraps(method)
    def call(*arguments: Any) -> T:
        match arguments:
            case (connection, *others, (host, int(port))) if connection.family == socket.AF_INET:
                address = (_translate(host), port)
                return method(connection, *others, address)
            case _:
                return method(*arguments)

    return call
