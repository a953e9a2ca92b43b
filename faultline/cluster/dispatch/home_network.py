"""Run commands in the caller's own network, even while its thread is inside a host's.

Otherwise, a command's locks would be in the wrong namespace, and a new helper would stay there.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from provision.connect.local_connectors import enter

_THREAD_NETWORK = "/proc/thread-self/ns/net"
_home: Path | None = None


def remember() -> None:
    """Call this before a thread switches to a host's network. Only the first call counts."""
    global _home  # noqa: PLW0603 - the process has one home
    if _home is None:
        _home = Path(f"/proc/self/fd/{os.open(_THREAD_NETWORK, os.O_RDONLY)}")


@contextmanager
def restored() -> Iterator[None]:
    """Move this thread back to the network that was remembered, for the duration of a block."""
    if _home is None or _home.samefile(_THREAD_NETWORK):
        yield
        return

    with switched_to(_home):
        yield


@contextmanager
def switched_to(namespace: Path) -> Iterator[None]:
    """Move this thread into another network namespace, which requires root.

    ``namespace`` is the path to the namespace. Raises OSError if it does not exist or permission is
    denied.
    """
    with open(_THREAD_NETWORK, "rb") as previous_namespace:
        enter(namespace)
        try:
            yield
        finally:
            enter(Path(f"/proc/self/fd/{previous_namespace.fileno()}"))
