"""The public Python API, which exposes every command as a method of `Cluster`."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import cached_property
from typing import TYPE_CHECKING, Any, overload

from faultline.all_commands import COMMANDS
from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch import command_process
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.course.course_commands import CourseCommands
from faultline.dashboard.dashboard_commands import DashboardCommands
from faultline.testing import host_network
from faultline.testing.testing_commands import ChaosCommands
from faultline_common.reporting import output
from faultline_common.reporting.exit_codes import CommandError
from provision.connect.factory import capabilities
from provision.connect.local_connectors import NAMESPACES
from provision.inventory.schema import Inventory
from provision.inventory.units import ListOption, count, duration, number
from provision.named_inventory import named_hosts
from provision.software.cache import IN_CHECKOUT

if TYPE_CHECKING:
    from faultline.cluster.commands.option_types import Duration
    from faultline.cluster.dispatch.connection import Connection
    from faultline.history.recording import NoAnswer
    from faultline.testing.chaos.chaos_and_check import ChaosResult
    from faultline.testing.chaos.search.chaos_verdict import ChaosVerdict
    from faultline.testing.clients.block import ClientPlan, Clients
    from faultline.testing.clients.client_process import ClientHistory, Host

#: The arguments of `Cluster.clients` that `Cluster.chaos` accepts too.
CLIENT_OPTIONS = ("hosts", "per_host", "rate", "no_answer", "timeout", "allow")


class Cluster(CoreCluster, ChaosCommands, CourseCommands, DashboardCommands):
    """A cluster described by an inventory file.

    If you do not pass an inventory, the default is the same as for `fab`.

    Every command is available as a method, with its options as keyword arguments. Options that are
    Python keywords take a trailing underscore::

        cluster.slow_worker(cpu=50, for_="2m")

    A method returns the data that the command prints with `--json`, and raises `Error` if the
    command would exit with a non-zero code.

    Use a fault as a context manager to heal it at the end of the block::

        with cluster.partition(isolate="h3"):
            ...
    """

    @cached_property
    def _inventory(self) -> Inventory:
        try:
            return self._open(reaches_hosts=False)
        except CommandError as error:
            raise Error(str(error)) from None

    @property
    def addresses(self) -> dict[str, str]:
        """A mapping of host names to addresses, such as {"h1": "198.18.0.1"}."""
        return {host.name: host.address for host in self._inventory.hosts}

    def connection(self, host: str) -> Connection:
        """Return a `fabric.Connection` for running commands and transferring files on a host.

        Raises Error if the host is not in the inventory.
        """
        from faultline.cluster.dispatch.connection import Connection  # noqa: PLC0415 - Fabric is slow to import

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
        allow: ListOption = None,
    ) -> AbstractContextManager[Clients]:
        """Run client processes on the hosts for the duration of a `with` block.

        The block starts once every client has completed one iteration. The context manager yields
        the combined history of all clients::

            with cluster.clients(client) as history:
                cluster.kill(host="h2")
                time.sleep(3)
            assert history.judge()

        To inject a fault into a client, call `pause` or `kill` with `process="client"`. A client
        can also pause itself with `history.pause(seconds)`.

        - ``function``: called as `function(history, host)` in each client process. It should loop
          over `history.values()` and record its operations.
        - ``hosts``: the hosts to run clients on (default: all).
        - ``per_host``: the number of clients on each host.
        - ``rate``: the maximum number of iterations per second for each client.
        - ``no_answer``: additional exception types that indicate a missing response. See `History`.
        - ``timeout``: how many seconds the system gets to recover when the block exits. Clients
          get the same time to leave their loops, and again for any final reads. Clients that take
          longer are killed.
        - ``allow``: the requirements of a valid verdict that this test waives. See `History`.

        Raises Error if the hosts are remote, or if a client fails. In the latter case, the message
        includes the client's traceback.
        """
        __tracebackhide__ = True
        from faultline.testing.clients.block import clients  # noqa: PLC0415 - few programs need it

        plan = self._client_plan(function, hosts, per_host, rate, no_answer, timeout, allow)
        return clients(self, self._inventory, plan)

    def _client_plan(
        self,
        function: Callable[[ClientHistory, Host], object],
        hosts: ListOption = None,
        per_host: int = 1,
        rate: float = 50,
        no_answer: NoAnswer = (),
        timeout: float = 20,
        allow: ListOption = None,
    ) -> ClientPlan:
        __tracebackhide__ = True
        from faultline.history.circumstances import allowances  # noqa: PLC0415 - slow
        from faultline.testing.clients.block import ClientPlan  # noqa: PLC0415 - slow

        inventory = self._inventory
        if not capabilities(inventory).is_local:
            raise Error(
                "clients() only works with local hosts. For SSH hosts, run your clients in threads"
                " and record their operations with faultline.History."
            )
        try:
            chosen = named_hosts(inventory, "hosts", hosts)
            per_host = count(1, 100).option("per_host", per_host)
            rate = number(0.01, 1e6).option("rate", rate)
            timeout = duration(0.1).option("timeout", timeout)
            allow = allowances(allow)
        except (CommandError, ValueError) as error:
            raise Error(str(error)) from None
        places = {
            f"{host.name}.{number}" if per_host > 1 else host.name: host.name
            for host in chosen
            for number in range(1, per_host + 1)
        }
        return ClientPlan(function, places, no_answer, rate, timeout, allow=allow)

    @overload
    def chaos(
        self,
        *,
        clients: Callable[[ClientHistory, Host], object],
        leader: Callable[[Host], object] | None = None,
        shrink_for: Duration = None,
        setup: Callable[[Host], object] | None = None,
        availability: float | Mapping[str, Any] | None = None,
        **options: Any,
    ) -> ChaosVerdict: ...

    @overload
    def chaos(self, **options: Any) -> ChaosResult: ...

    def chaos(
        self,
        *,
        clients: Callable[[ClientHistory, Host], object] | None = None,
        leader: Callable[[Host], object] | None = None,
        shrink_for: Duration = None,
        setup: Callable[[Host], object] | None = None,
        availability: float | Mapping[str, Any] | None = None,
        **options: Any,
    ) -> ChaosVerdict | ChaosResult:
        """Search for a bug with random faults. Without ``clients``, this is `fab chaos`.

        With ``clients``, each run restarts your programs with empty directories, runs the clients
        under random faults, heals the faults and checks the history. The first invalid run is
        shrunk. The result is truthy only if every run was valid::

            assert cluster.chaos(clients=client, leader=find_leader)

        - ``clients``: the client function. The other arguments of `clients` are accepted too.
        - ``leader``: called as `leader(host)` inside each host. It returns the name or address of
          the leader according to that host, or None. Faults are then aimed by role.
        - ``shrink_for``: the time limit for shrinking (default: 180 s, or 0 for a given schedule).
        - ``schedule``: a list of (seconds, command) pairs to play instead of random faults.
        - ``setup``: called as `setup(host)` once per run, inside the first client's host, before
          the clients and ``leader``. Use it to create a stream, topic or table.
        - ``availability``: how many seconds clients may take to recover after each heal, or a
          dictionary with the arguments of `History.judge_availability`.
        - ``allow``: as for `History`. It also accepts "exits", for programs that exit on purpose.

        The options of `fab chaos` also apply, except for ``workload`` and ``input``. By default, a
        run lasts 20 s and also uses the faults `delay`, `loss` and `reset`. ``interval`` is the
        average length of a fault (default: 2.5 s). There are 10 runs by default, or one if you
        pass ``seed``, ``duration``, ``schedule`` or ``replay``.

        Raises Error if an argument is invalid, if the programs do not start, or if a client fails.
        """
        __tracebackhide__ = True
        for_clients = {name: options.pop(name) for name in CLIENT_OPTIONS if name in options}
        extras = {"leader": leader, "setup": setup, "availability": availability}
        given = {name: value for name, value in extras.items() if value is not None} | for_clients
        if clients is None:
            if given or shrink_for is not None:
                name = next(iter(given), "shrink_for")
                raise Error(f"{name} requires a client function. Pass it as clients=FUNCTION.")
            return super().chaos(**options)
        from faultline.testing.chaos.search.bug_search import search  # noqa: PLC0415 - slow

        plan = self._client_plan(clients, **for_clients)
        arguments = {"clients": clients, **given}
        try:
            command = COMMANDS["chaos"]
            return search(self._inventory, command, plan, shrink_for, options, arguments)
        except Error:
            raise
        except CommandError as error:
            raise Error(str(error)) from None

    @contextmanager
    def inside(self, host: str) -> Iterator[None]:
        """Switch this thread to a host's network for the duration of a `with` block.

        Sockets created in the block remain usable afterwards, from any thread. Existing threads and
        thread pools are not affected, so use `clients` if your library relies on them.

        Raises Error if the host is unknown or remote, if its namespace cannot be entered, or if an
        event loop is running in this thread.
        """
        __tracebackhide__ = True  # pytest then shows the caller's line
        hosts, asyncio = self._inventory, sys.modules.get("asyncio")
        if asyncio and asyncio._get_running_loop():
            raise Error(
                "inside() would affect every task on this event loop. Start the loop inside the"
                f" block instead: `with cluster.inside({host!r}): asyncio.run(...)`."
            )
        if not capabilities(hosts).is_local:
            raise Error(f"{host} is a remote machine. Use ssh to run your program there.")
        if host not in self.addresses:
            raise Error(f"Unknown host {host!r}. Choose from {', '.join(self.addresses)}.")
        if not capabilities(hosts).has_namespace:  # the hosts already share this process's network
            yield
            return
        namespace = NAMESPACES / hosts.namespace(hosts.host(host))
        command_process.start()  # the fork server must start outside the host's network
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
            host_network.register_names(self.addresses)
            yield


if not IN_CHECKOUT:
    output.ProgramName.called("faultline", COMMANDS)
