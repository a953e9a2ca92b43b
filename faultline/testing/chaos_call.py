"""Sort out the arguments of `Cluster.chaos`, which runs either `fab chaos` or a search for bugs."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from faultline.cluster.commands.command import Error, Options
from faultline.cluster.commands.decorators import command_of
from faultline.cluster.commands.option_types import Duration
from faultline.testing.testing_commands import ChaosCommands
from faultline_common.reporting.exit_codes import CommandError
from provision.inventory.schema import Inventory

if TYPE_CHECKING:
    from faultline.testing.chaos.search.chaos_verdict import ChaosVerdict

#: The arguments of `Cluster.clients` that `Cluster.chaos` accepts too.
CLIENT_OPTIONS = ("hosts", "per_host", "rate", "no_answer", "timeout", "allow")


class ChaosCall:
    """The arguments of one call to `Cluster.chaos`, grouped by the code that uses them.

    ``search_options`` are the arguments that only a search has, such as `leader` and `check`.
    """

    def __init__(self, options: Options, *, shrink_for: Duration, **search_options: object) -> None:
        #: The options of `fab chaos`.
        self.command_options = dict(options)

        self._client_options: Options = {}
        for name in CLIENT_OPTIONS:
            if name in options:
                self._client_options[name] = self.command_options.pop(name)

        self._search_options = {
            name: value for name, value in search_options.items() if value is not None
        }
        self._shrink_for = shrink_for

    def refuse_client_arguments(self) -> None:
        """Raise Error if the call has an argument that only makes sense with a client function."""
        __tracebackhide__ = True
        names = [*self._search_options, *self._client_options]
        if self._shrink_for is not None:
            names.append("shrink_for")

        if names:
            raise Error(f"{names[0]} requires a client function. Pass it as clients=FUNCTION.")

    def search(self, inventory: Inventory, client: Callable[..., object]) -> ChaosVerdict:
        """Run the user's clients under faults until a run is invalid, and shrink that run.

        Raises Error if an argument is invalid, if the programs do not start, or if a client fails.
        """
        __tracebackhide__ = True
        from faultline.testing.chaos.search.bug_search import search  # noqa: PLC0415 - slow
        from faultline.testing.client_arguments import plan_clients  # noqa: PLC0415 - slow

        command = command_of(ChaosCommands.chaos)
        plan = plan_clients(inventory, client, **self._client_options)
        # The regression test that the search prints for a bug has to repeat these.
        arguments = {"clients": client, **self._search_options, **self._client_options}

        try:
            return search(
                inventory, command, plan, self._shrink_for, self.command_options, arguments
            )
        except Error:
            raise
        except CommandError as error:  # Python callers only expect its public subclass, Error
            raise Error(str(error)) from None
        finally:
            plan.server.close()
