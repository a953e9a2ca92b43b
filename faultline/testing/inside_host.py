"""The checks and error messages of `Cluster.inside`. host_network.py does the actual switching."""

from __future__ import annotations

import os
import sys
from contextlib import AbstractContextManager, ExitStack, nullcontext

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch import command_process
from faultline.testing import host_network
from provision.connect import proxies
from provision.connect.factory import capabilities
from provision.connect.local_connectors import NAMESPACES
from provision.inventory.schema import Inventory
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

    namespace = NAMESPACES / inventory.namespace(inventory.host(name))
    command_process.start()  # the fork server must start outside the host's network

    with ExitStack() as stack:
        try:
            stack.enter_context(host_network.inside(namespace))
        except OSError as error:
            raise Error(_explain_failure(name, error)) from None

        host_network.register_names({host.name: host.address for host in inventory.hosts})
        return stack.pop_all()


def _require_enterable(inventory: Inventory, name: str) -> None:
    __tracebackhide__ = True
    if _is_event_loop_running():
        raise Error(
            "inside() would affect every task on this event loop. Start the loop inside the"
            f" block instead: `with cluster.inside({name!r}): asyncio.run(...)`."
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


def _explain_failure(name: str, error: OSError) -> str:
    """Say why a host's namespace could not be entered, and what to do about it."""
    program = "fab" if IN_CHECKOUT else "faultline"
    if os.geteuid() != 0:
        return (
            f"Cannot enter {name}'s namespace without root."
            f" Run your tests with `{program} exec pytest`."
        )
    return f"Cannot enter {name}'s namespace: {error.strerror}. Run `{program} provision`."
