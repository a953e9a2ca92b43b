"""`import faultline`: a cluster whose methods are the commands that people type."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import cached_property
from typing import TYPE_CHECKING

from faultline.dispatch import command_process
from faultline.dispatch.core_cluster import CoreCluster
from faultline.studies import StudyCommands
from faultline.tasks.command import Error
from faultline.testing import host_network
from provision.build.cache import IN_CHECKOUT
from provision.connect.factory import abilities
from provision.connect.netns import NAMESPACES
from provision.inventory.model import Inventory
from provision.inventory.units import ListOption, count, duration, number
from provision.named_inventory import named_hosts
from provision.reporting import output
from provision.reporting.exit_codes import CommandError

if TYPE_CHECKING:
    from faultline.dispatch.connection import Connection
    from faultline.history.recording import NoAnswer
    from faultline.testing.clients.block import Clients
    from faultline.testing.clients.process import ClientHistory, Host


class Cluster(CoreCluster, StudyCommands):
    """The cluster of an inventory file, by default the one that `fab` takes.

    Each command is a method, and each option a parameter: `slow_worker(cpu=50, for_="2m")`. It
    returns the object that the command prints with `--json`, and raises Error if the exit code is
    not 0. `with` ends a fault with the block: `with cluster.partition(isolate="h3"): ...`.
    """

    @cached_property
    def _inventory(self) -> Inventory:
        try:
            return self._open(reaches_hosts=False)
        except CommandError as error:
            raise Error(str(error)) from None

    @property
    def addresses(self) -> dict[str, str]:
        """The hosts' addresses by name: {"h1": "198.18.0.1", ...}."""
        return {host.name: host.address for host in self._inventory.hosts}

    def connection(self, host: str) -> Connection:
        """Return a host's `fabric.Connection`. Raises Error if the inventory has no such host."""
        from faultline.dispatch.connection import Connection  # noqa: PLC0415 - Fabric is slow to import

        return Connection(self._inventory, host)

    def clients(
        self,
        function: Callable[[ClientHistory, Host], object],
        *,
        hosts: ListOption = None,
        per_host: int = 1,
        rate: float = 50,
        no_answer: NoAnswer = (),
        timeout: float = 20,
    ) -> AbstractContextManager[Clients]:
        """Run `function(history, host)` in a process on each host, for the length of the block.

        The function loops over `history.values()`, at most ``rate`` times a second. The block
        begins after each client's first round, and yields the history of all. At its end, clients
        have ``timeout`` seconds to leave their loops, as many for the rest, and are then killed.
        ``no_answer`` is as for `History`. Raises Error if a client fails, with its traceback.
        """
        __tracebackhide__ = True
        from faultline.testing.clients.block import clients  # noqa: PLC0415 - few programs need it

        inventory = self._inventory
        if not abilities(inventory).is_local:
            raise Error(
                "clients() only works with local hosts. For SSH hosts, run your clients in threads"
                " and record their operations with faultline.History."
            )
        try:
            chosen = named_hosts(inventory, "hosts", hosts)
            per_host = count(1, 100).option("per_host", per_host)
            rate = number(0.01, 1e6).option("rate", rate)
            timeout = duration(0.1).option("timeout", timeout)
        except CommandError as error:
            raise Error(str(error)) from None
        places = {
            f"{host.name}.{number}" if per_host > 1 else host.name: host.name
            for host in chosen
            for number in range(1, per_host + 1)
        }
        return clients(self, inventory, function, places, no_answer, rate, timeout)

    @contextmanager
    def inside(self, host: str) -> Iterator[None]:
        """Have the sockets that this thread makes in the block belong to a host's network.

        They go on working after the block, in any thread. A library's own threads and pools stay
        where they began: `clients` has no such limit. Raises Error if the host is not in sight.
        """
        __tracebackhide__ = True  # pytest then shows the caller's line
        hosts, asyncio = self._inventory, sys.modules.get("asyncio")
        if asyncio and asyncio._get_running_loop():
            raise Error(
                "inside() would affect every task on this event loop. Start the loop inside the"
                f" block instead: `with cluster.inside({host!r}): asyncio.run(...)`."
            )
        if not abilities(hosts).is_local:
            raise Error(f"{host} is a remote machine. Use ssh to run your program there.")
        if host not in self.addresses:
            raise Error(f"Unknown host {host!r}. Choose from {', '.join(self.addresses)}.")
        if not abilities(hosts).has_namespace:  # all hosts are in this program's network
            yield
            return
        namespace = NAMESPACES / hosts.namespace(hosts.host(host))
        command_process.start()  # not inside the host
        with ExitStack() as stack:
            try:
                stack.enter_context(host_network.inside(namespace))
            except OSError as error:
                program = "fab" if IN_CHECKOUT else "faultline"
                raise Error(
                    f"Cannot enter {host}'s namespace without root."
                    f" Run your tests with `{program} exec pytest`."
                    if os.geteuid()
                    else f"Cannot enter {host}'s namespace: {error.strerror}."
                    f" Run `{program} provision`."
                ) from None
            yield


#: The classes that declare commands, and all commands by name.
GROUPS, COMMANDS = (*CoreCluster.__bases__, StudyCommands), Cluster.commands()
if not IN_CHECKOUT:
    output.ProgramName.called("faultline", COMMANDS)
