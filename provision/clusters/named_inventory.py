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
from provision.inventory.solution_programs import with_solution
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
    inventory = load(path or _default_path())
    inventory = with_current_name(inventory)
    inventory = placed(inventory)
    inventory = with_solution(inventory)
    if not reaches_hosts:
        return inventory

    if capabilities(inventory).has_namespace:
        own_namespaces.enter_unless_root(inventory.cluster.name)

    has_one_user = inventory.redis_user == "root"
    if inventory.workers.user and has_one_user:
        raise UsageError(
            f'{inventory.path}: [workers] user = "{inventory.workers.user}" requires root, because'
            " only root can switch users. Remove the setting, or use sudo."
        )
    return inventory


def _default_path() -> str | Path:
    if path := os.environ.get("FAULTLINE_INVENTORY"):
        return path
    here = Path("inventory.toml")
    return here if here.is_file() else DATA / "inventory.toml"


def named_hosts(
    inventory: Inventory, option: str, names: ListOption, allowed: Sequence[Host] | None = None
) -> list[Host]:
    """Return the hosts selected by an option, in inventory order.

    If the option was omitted, return all allowed hosts.

    Raises UsageError if the option is empty or specifies a host that is unknown or not allowed.
    """
    if allowed is None:
        allowed = inventory.hosts
    if names is None:
        return list(allowed)

    try:
        selected = {inventory.host(name) for name in listed(names) if name}
    except KeyError as error:
        raise UsageError(f"{option}: {error.args[0]}") from None
    if not selected:
        raise UsageError(f"{option} requires one or more host names, separated by commas.")

    _require_allowed(option, selected, allowed)
    return [host for host in allowed if host in selected]


def _require_allowed(option: str, selected: set[Host], allowed: Sequence[Host]) -> None:
    refused = sorted(host.name for host in selected if host not in allowed)
    if refused:
        choices = ", ".join(host.name for host in allowed)
        hint = f"Choose from {choices}." if choices else "No host supports this command."
        raise UsageError(f"{option} {','.join(refused)} cannot be used with this command. {hint}")


def named_host(
    inventory: Inventory, option: str, name: ListOption, allowed: Sequence[Host] | None = None
) -> Host:
    """Return the host selected by an option, or the first host by default.

    Raises UsageError if the option is given but does not specify exactly one allowed host.
    """
    first, *others = named_hosts(inventory, option, name, allowed)
    if others and name is not None:
        raise UsageError(f"{option} must be a single host, got {','.join(listed(name))!r}.")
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
