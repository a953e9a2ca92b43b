"""Create sockets, and resolve the hosts' names, inside a local host's network namespace."""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from fcntl import ioctl
from functools import wraps
from pathlib import Path
from typing import Any

from provision import own_namespaces
from provision.connect.local_connectors import enter

#: The ioctl that returns a file descriptor for a socket's network namespace.
SIOCGSKNS = 0x894C
#: Maps a host's name to its address in each network namespace, which is identified by its inode.
_addresses: dict[str, dict[int, str]] = {}


@contextmanager
def inside(namespace: Path) -> Iterator[None]:
    """Make this thread create its sockets in another network namespace.

    ``namespace`` is the path to the namespace. Raises OSError if it does not exist or permission is
    denied.
    """
    os.stat(namespace)
    if own_namespaces.is_only_user():
        with _python_sockets(namespace):
            yield
        return
    with open("/proc/thread-self/ns/net", "rb") as before:
        enter(namespace)
        try:
            yield
        finally:
            enter(Path(f"/proc/self/fd/{before.fileno()}"))


class _Thread(threading.local):
    namespace: Path | None = None


_thread = _Thread()
_init, _start = socket.socket.__init__, threading.Thread.start


@contextmanager
def _python_sockets(namespace: Path) -> Iterator[None]:
    """Use short-lived helper threads to create sockets in a network namespace.

    The calling thread cannot enter the namespace itself, because without root it could not switch
    back to the machine's network.
    """
    socket.socket.__init__ = _init_inside  # type: ignore[method-assign]
    threading.Thread.start = _start_inside  # type: ignore[method-assign]
    before, _thread.namespace = _thread.namespace, namespace
    try:
        yield
    finally:
        _thread.namespace = before


def _start_inside(self: threading.Thread) -> None:
    """Start a thread that creates its sockets in the calling thread's network namespace.

    New threads only inherit the namespace automatically when faultline runs as root. This function
    emulates that behavior for unprivileged users.
    """
    if namespace := _thread.namespace:
        run = self.run

        def run_inside() -> None:
            _thread.namespace = namespace
            run()

        self.run = run_inside  # type: ignore[method-assign]
    _start(self)


def _init_inside(
    self: socket.socket,
    family: int = -1,
    type: int = -1,
    proto: int = -1,
    fileno: int | None = None,
) -> None:
    if fileno is None and (namespace := _thread.namespace):
        made: list[Any] = []

        def make() -> None:
            try:
                enter(namespace)
                made.append(socket.socket(family, type, proto).detach())
            except OSError as error:
                made.append(error)

        thread = threading.Thread(target=make)
        _start(thread)
        thread.join()
        if isinstance(made[0], OSError):
            raise made[0]
        fileno = made[0]
    _init(self, family, type, proto, fileno)


def _thread_network() -> int:
    """Return the inode of the network namespace in which this thread creates its sockets."""
    return os.stat(_thread.namespace or "/proc/thread-self/ns/net").st_ino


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
    if not _addresses:
        for name in ("getaddrinfo", "gethostbyname", "gethostbyname_ex"):
            setattr(socket, name, _wrap_lookup(getattr(socket, name)))
        for name in ("bind", "connect", "connect_ex", "sendto", "sendmsg"):
            setattr(socket.socket, name, _wrap_method(getattr(socket.socket, name)))
    for name, address in addresses.items():
        _addresses.setdefault(name, {})[_thread_network()] = address


def _translate(host: object) -> object:
    name = host.decode("latin-1") if isinstance(host, bytes) else host
    by_network = _addresses.get(name) if isinstance(name, str) else None
    return by_network.get(_thread_network(), host) if by_network else host


def _wrap_lookup(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def lookup(host: object, *arguments: Any, **options: Any) -> Any:
        return function(_translate(host), *arguments, **options)

    return lookup


def _wrap_method(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def call(*arguments: Any) -> Any:
        match arguments:
            case (sender, *others, (host, int(port))) if sender.family == socket.AF_INET:
                return method(sender, *others, (_translate(host), port))
        return method(*arguments)

    return call
