"""The public Python API, which exposes every command as a method of `Cluster`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import cached_property
from typing import TYPE_CHECKING, Any, overload

from faultline.all_commands import COMMANDS, AllCommands
from faultline.cluster.commands.command import Error
from faultline.testing.chaos_call import ChaosCall
from faultline.testing.inside_host import enter_host_network
from faultline_common.reporting import output
from faultline_common.reporting.exit_codes import CommandError
from provision.inventory.schema import Inventory
from provision.inventory.units import ListOption
from provision.software.cache import IN_CHECKOUT

if TYPE_CHECKING:
    from faultline.cluster.commands.option_types import Duration
    from faultline.cluster.dispatch.connection import Connection
    from faultline.history.modeling.model_runner import ModelClass
    from faultline.history.recording import History, NoAnswer
    from faultline.testing.chaos.chaos_and_check import ChaosResult
    from faultline.testing.chaos.search.chaos_verdict import ChaosVerdict
    from faultline.testing.clients.block import Clients
    from faultline.testing.clients.client_process import ClientHistory, Host


class Cluster(AllCommands):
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

    @property
    def _inventory(self) -> Inventory:
        """The inventory as it is now. In the `check` of a chaos run, it may describe a copy."""
        try:
            return self._open(reaches_hosts=False)
        except CommandError as error:
            raise Error(str(error)) from None

    @cached_property
    def _addresses(self) -> dict[str, str]:
        return {host.name: host.address for host in self._inventory.hosts}

    @property
    def addresses(self) -> dict[str, str]:
        """A mapping of host names to addresses, such as {"h1": "198.18.0.1"}."""
        return dict(self._addresses)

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
        - ``rate``: the maximum number of iterations per second for each client. It is lifted at the
          end, while the clients read back the old keys of `History.key`.
        - ``no_answer``: additional exception types that indicate a missing response. See `History`.
        - ``timeout``: how many seconds the system gets to recover when the block exits. Clients
          get the same time to leave their loops, and again for any final reads. Clients that take
          longer are killed.
        - ``allow``: the requirements of a valid verdict that this test waives. See `History`.

        Raises Error if the hosts are remote, or if a client fails. In the latter case, the message
        includes the client's traceback.
        """
        __tracebackhide__ = True
        from faultline.testing.client_arguments import plan_clients  # noqa: PLC0415 - slow
        from faultline.testing.clients.block import clients  # noqa: PLC0415 - slow

        plan = plan_clients(
            self._inventory,
            function,
            hosts=hosts,
            per_host=per_host,
            rate=rate,
            no_answer=no_answer,
            timeout=timeout,
            allow=allow,
        )
        return clients(self, self._inventory, plan)

    @overload
    def chaos(
        self,
        *,
        clients: Callable[[ClientHistory, Host], object],
        leader: Callable[[Host], object] | None = None,
        shrink_for: Duration = None,
        setup: Callable[[Host], object] | Callable[[ClientHistory, Host], object] | None = None,
        availability: float | Mapping[str, Any] | None = None,
        model: ModelClass | None = None,
        check: Callable[[History], object] | None = None,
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
        setup: Callable[[Host], object] | Callable[[ClientHistory, Host], object] | None = None,
        availability: float | Mapping[str, Any] | None = None,
        model: ModelClass | None = None,
        check: Callable[[History], object] | None = None,
        **options: Any,
    ) -> ChaosVerdict | ChaosResult:
        """Search for a bug with random faults. Without ``clients``, this is `fab chaos`.

        With ``clients``, each run restarts your programs with empty directories, runs the clients
        under random faults, heals the faults and checks the history. The first invalid run is
        shrunk. The result is truthy only if every run was valid::

            assert cluster.chaos(clients=client, leader=find_leader)

        - ``clients``: the client function. The other arguments of `clients` are accepted too.
        - ``leader``: called as `leader(host)` inside each host. It returns the name or address of
          the leader according to that host, or None. Faults are then aimed by role. It is called 5
          times per second, or 20 times if a step waits for a new leader or for an event.
        - ``shrink_for``: the time limit for shrinking (default: 180 s, or 0 for a given schedule).
        - ``schedule``: a list of (seconds, command) pairs to play instead of random faults.
        - ``setup``: called as `setup(host)` once per run, inside the first client's host, before
          the clients and ``leader``. Use it to create a stream, topic or table. To record initial
          values, make it a function of `(history, host)`.
        - ``model``: the class that the clients' calls are checked against. See `History.judge`.
        - ``check``: called as `check(history)` after each run, in addition to the built-in
          checkers. A failed `assert` or a result of False is a violation.
        - ``availability``: how many seconds clients may take to recover after each heal, or a
          dictionary with the arguments of `History.judge_availability`.
        - ``allow``: as for `History`. It also accepts "exits", for programs that exit on purpose.

        The options of `fab chaos` also apply, except for ``workload`` and ``input``. By default, a
        run has 10 to 20 s of faults, which include `delay`, `loss` and `reset`. It uses `restart`
        and your own faults only if ``faults`` names them. ``interval`` is the average length of a
        fault (default: 2.5 s, and then twice the observed failover time). There are 30 runs by
        default, or one if you pass ``seed``, ``duration``, ``schedule`` or ``replay``. ``jobs``
        is the number of runs to play at once.

        Raises Error if an argument is invalid, if the programs do not start, if a client fails, or
        if there is a mistake in ``model`` or ``check``.
        """
        __tracebackhide__ = True
        call = ChaosCall(
            options,
            leader=leader,
            setup=setup,
            availability=availability,
            model=model,
            check=check,
            shrink_for=shrink_for,
        )
        if clients is None:
            call.refuse_client_arguments()
            return super().chaos(**call.command_options)
        return call.search(self._inventory, clients)

    @contextmanager
    def inside(self, host: str) -> Iterator[None]:
        """Switch this thread to a host's network for the duration of a `with` block.

        Sockets created in the block remain usable afterwards, from any thread. Existing threads and
        thread pools are not affected, so use `clients` if your library relies on them. Without
        root, neither are subprocesses or the sockets of C libraries.

        Raises Error if the host is unknown or remote, if its namespace cannot be entered, or if an
        event loop is running in this thread.
        """
        __tracebackhide__ = True  # pytest then shows the caller's line
        with enter_host_network(self._inventory, host):
            yield


if not IN_CHECKOUT:  # there is no fabfile, so messages must suggest the `faultline` program
    output.ProgramName.called("faultline", COMMANDS)
