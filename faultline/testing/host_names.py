"""Resolve the hosts' names in threads that are inside a host's network.

Such a thread still sees the machine's /etc/hosts, so we translate the names in the `socket` module.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping
from functools import wraps
from typing import Any

from faultline.testing.host_network import thread_network

#: Maps a host's name to its address in each network namespace, which is identified by its inode.
_addresses: dict[str, dict[int, str]] = {}


def register(addresses: Mapping[str, str]) -> None:
    """Make the given names resolve for all threads in the current thread's network namespace."""
    if not _addresses:
        for name in ("getaddrinfo", "gethostbyname", "gethostbyname_ex"):
            setattr(socket, name, _wrap_lookup(getattr(socket, name)))
        for name in ("bind", "connect", "connect_ex", "sendto", "sendmsg"):
            setattr(socket.socket, name, _wrap_method(getattr(socket.socket, name)))
    for name, address in addresses.items():
        _addresses.setdefault(name, {})[thread_network()] = address


def _translate(host: object) -> object:
    name = host.decode("latin-1") if isinstance(host, bytes) else host
    by_network = _addresses.get(name) if isinstance(name, str) else None
    return by_network.get(thread_network(), host) if by_network else host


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
