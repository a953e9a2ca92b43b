"""Find and load the inventory of a command. Separate from `provision.commands`, which imports
more."""

from __future__ import annotations

import os
from pathlib import Path

from provision import own_namespaces
from provision.build.cache import DATA
from provision.connect.factory import abilities
from provision.connect.placement import placed
from provision.exit_codes import UsageError
from provision.inventory.model import Inventory, load
from provision.inventory.units import Typed


def open_inventory(path: Typed, *, reaches_hosts: bool = True) -> Inventory:
    """Load the inventory at `path`, or the default one.

    The default is FAULTLINE_INVENTORY, else inventory.toml in the current folder, else the one
    beside the fabfile. If the program `reaches_hosts`, it can do so when this returns: for hosts in
    namespaces, an ordinary user's program enters the user's own. Raises UsageError, NoNamespaces.
    """
    here = Path("inventory.toml")
    default = here if here.is_file() else DATA / "inventory.toml"
    inventory = placed(load(path or os.environ.get("FAULTLINE_INVENTORY") or default))
    if reaches_hosts and abilities(inventory).has_namespace:
        own_namespaces.enter_unless_root()
    if reaches_hosts and inventory.workers.user and inventory.redis_user == "root":
        raise UsageError(
            f'{inventory.path}: [workers] user = "{inventory.workers.user}" needs another user,'
            " and without root you are the only one: remove the key, or use sudo"
        )
    return inventory
