"""Validate the arguments that describe a test's clients, for `Cluster.clients` and `chaos`."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from faultline.cluster.commands.command import Error
from faultline.history.circumstances import allowances
from faultline.history.recording import NoAnswer
from faultline.testing.clients.block import ClientPlan
from faultline.testing.clients.client_handle import ForkServer
from faultline_common.reporting.exit_codes import CommandError
from provision.clusters.named_inventory import named_hosts
from provision.connect.factory import capabilities
from provision.inventory.schema import Host, Inventory
from provision.inventory.units import ListOption, count, duration, number


def plan_clients(
    inventory: Inventory,
    function: Callable[..., object],
    *,
    hosts: ListOption = None,
    per_host: int = 1,
    rate: float = 50,
    no_answer: NoAnswer = (),
    timeout: float = 20,
    allow: ListOption = None,
) -> ClientPlan:
    """Decide which clients to run, and where. See `Cluster.clients` for the arguments.

    This also starts the server that they are forked from, which lasts as long as the plan.

    Raises Error if an argument is invalid, or if the hosts are remote.
    """
    __tracebackhide__ = True
    if not capabilities(inventory).is_local:
        raise Error(
            "clients() only works with local hosts. For SSH hosts, run your clients in threads"
            " and record their operations with faultline.History."
        )

    try:
        client_hosts = named_hosts(inventory, "hosts", hosts)
        per_host = count(1, 100).option("per_host", per_host)
        rate = number(0.01, 1e6).option("rate", rate)
        timeout = duration(0.1).option("timeout", timeout)
        allow = allowances(allow)
    except (CommandError, ValueError) as error:
        raise Error(str(error)) from None

    hosts_by_client = _name_clients(client_hosts, per_host)
    server = ForkServer(inventory)
    return ClientPlan(function, hosts_by_client, no_answer, rate, timeout, server, allow=allow)


def _name_clients(hosts: Iterable[Host], per_host: int) -> dict[str, str]:
    """Map each client's name to its host's. A host has the client h1, or h1.1, h1.2 and so on."""
    if per_host == 1:
        return {host.name: host.name for host in hosts}

    return {f"{host.name}.{index}": host.name for host in hosts for index in range(1, per_host + 1)}
