"""Load the inventory for a command, and resolve the host names in its options."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from faultline_common.reporting.exit_codes import UsageError
from provision import own_namespaces
from provision.connect.factory import capabilities
from provision.connect.placement import placed
from provision.inventory.inventory_file import load
from provision.inventory.renaming import with_current_name
from provision.inventory.schema import Host, Inventory
from provision.inventory.solution import with_solution
from provision.inventory.units import ListOption, TextOption, listed
from provision.software.cache import DATA


def open_inventory(path: TextOption, *, reaches_hosts: bool = True) -> Inventory:
    """Load the inventory at `path`, or the default inventory.

    To find the default, check FAULTLINE_INVENTORY, then ./inventory.toml, then the fabfile's
    directory.

    Set `reaches_hosts` if the command will connect to the hosts. In rootless mode, this process
    then joins the namespaces that contain them.

    Raises UsageError if the inventory is invalid or cannot be used on this machine, or NoNamespaces
    if the namespaces cannot be created or joined.
    """
    here = Path("inventory.toml")
    default = here if here.is_file() else DATA / "inventory.toml"
    inventory = load(path or os.environ.get("FAULTLINE_INVENTORY") or default)
    inventory = with_solution(placed(with_current_name(inventory)))
    if reaches_hosts and capabilities(inventory).has_namespace:
        own_namespaces.enter_unless_root(inventory.cluster.name)
    if reaches_hosts and inventory.workers.user and inventory.redis_user == "root":
        raise UsageError(
            f'{inventory.path}: [workers] user = "{inventory.workers.user}" requires root, because'
            " only root can switch users. Remove the setting, or use sudo."
        )
    return inventory


def named_hosts(
    inventory: Inventory, option: str, given: ListOption, allowed: Sequence[Host] | None = None
) -> list[Host]:
    """Return the hosts selected by an option, in inventory order.

    If the option was omitted, return all allowed hosts.

    Raises UsageError if the option is empty or specifies a host that is unknown or not allowed.
    """
    allowed = inventory.hosts if allowed is None else allowed
    if given is None:
        return list(allowed)
    try:
        named = {inventory.host(name) for name in listed(given) if name}
    except KeyError as error:
        raise UsageError(f"{option}: {error.args[0]}") from None
    if not named:
        raise UsageError(f"{option} requires one or more host names, separated by commas.")
    if others := sorted(host.name for host in named.difference(allowed)):
        names = ", ".join(host.name for host in allowed)
        hint = f"Choose from {names}." if names else "No host supports this command."
        raise UsageError(f"{option} {','.join(others)} cannot be used with this command. {hint}")
    return [host for host in allowed if host in named]


def named_host(
    inventory: Inventory, option: str, given: ListOption, allowed: Sequence[Host] | None = None
) -> Host:
    """Return the host selected by an option, or the first host by default.

    Raises UsageError if the option is given but does not specify exactly one allowed host.
    """
    first, *more = named_hosts(inventory, option, given, allowed)
    if more and given is not None:
        raise UsageError(f"{option} must be a single host, got {','.join(listed(given))!r}.")
    return first


def require_counting(inventory: Inventory) -> None:
    """Raise UsageError if word counting is disabled for this cluster."""
    if inventory.solution.lab:
        raise UsageError(
            f"This command only works with faultline's own word count, but {inventory.path} runs"
            " your solution. See docs/how-to/labs.md for the commands that you can use."
        )
    if not inventory.cluster.counting:
        raise UsageError(
            f"This cluster has no Redis or workers, because {inventory.path} sets"
            " [cluster] counting = false. It runs only your programs."
        )
