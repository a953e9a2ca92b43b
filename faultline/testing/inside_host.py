"""The checks and error messages of `Cluster.inside`. host_network.py does the actual switching."""

from __future__ import annotations

import os
import sys
from contextlib import AbstractContextManager, ExitStack, nullcontext

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch import home_network
from faultline.testing import host_network
from faultline.testing.socket_source import SocketSource
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.wording import sentence
from provision import own_namespaces
from provision.connect import proxies
from provision.connect.factory import capabilities, connect_from_outside
from provision.connect.local_connectors import NAMESPACES
from provision.inventory.schema import Host, Inventory
from provision.software.cache import IN_CHECKOUT


def enter_host_network(inventory: Inventory, name: str) -> AbstractContextManager[object]:
    """Switch this thread to a host's network, and return a context manager that switches back.

    Raises Error if the host is unknown or remote, if its namespace cannot be entered, or if an
    event loop is running in this thread.
    """
    __tracebackhide__ = True
    _require_enterable(inventory, name)
    # This outlasts the block, because an HTTP session that was opened in it remains usable.
    os.environ.update(proxies.exemptions(inventory))
    if not capabilities(inventory).has_namespace:
        return nullcontext()  # the hosts already share this process's network

    with ExitStack() as stack:
        try:
            stack.enter_context(_network_of(inventory, inventory.host(name)))
        except OSError as error:
            program = "fab" if IN_CHECKOUT else "faultline"
            raise Error(
                f"Cannot enter {name}'s namespace: {sentence(error.strerror)}"
                f" Run `{program} provision`."
            ) from None
        except CommandError as error:
            raise Error(str(error)) from None

        host_network.register_names({host.name: host.address for host in inventory.hosts})
        return stack.pop_all()


def _network_of(inventory: Inventory, host: Host) -> AbstractContextManager[None]:
    """Return a context manager in which this thread's sockets belong to a host's network."""
    with connect_from_outside(inventory, host) as connector:
        enter_host = connector.enter()  # raises ConnectionFailed if the namespace is missing

    is_real_root = os.geteuid() == 0 and not own_namespaces.is_only_user()
    if is_real_root:
        home_network.remember()
        return home_network.switched_to(NAMESPACES / inventory.namespace(host))
    return host_network.sockets_from(SocketSource(enter_host))


def _require_enterable(inventory: Inventory, name: str) -> None:
    __tracebackhide__ = True
    if _is_event_loop_running():
        raise Error(
            "inside() would affect every task on this event loop. In a notebook or a coroutine,"
            " put the `with` block in a plain function, and call it with"
            " `await asyncio.to_thread(function)`. For async code, start a new loop inside the"
            " block with `asyncio.run(...)`."
        )

    if not capabilities(inventory).is_local:
        raise Error(f"{name} is a remote machine. Use ssh to run your program there.")

    host_names = [host.name for host in inventory.hosts]
    if name not in host_names:
        raise Error(f"Unknown host {name!r}. Choose from {', '.join(host_names)}.")


def _is_event_loop_running() -> bool:
    # asyncio is slow to import, and there cannot be a loop unless the caller has imported it.
    asyncio = sys.modules.get("asyncio")
    return asyncio is not None and asyncio._get_running_loop() is not None
