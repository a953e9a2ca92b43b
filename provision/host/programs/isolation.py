"""The words before a command that give it a host's own name, user and shared memory.

provision/agent/programs/isolation.py carries them out.
"""

from __future__ import annotations

import sys

from provision.agent.programs import isolation
from provision.connect.factory import abilities
from provision.inventory.model import Host, Inventory


def for_programs(inventory: Inventory, host: Host) -> list[str]:
    """Return the words before one of the user's own programs, for root on its host."""
    python = f"{inventory.folder(host)}/env/bin/python"
    memory = [] if _mentions(inventory, host, "/dev/shm") else ["memory"]  # noqa: S108
    settings = [*_settings(inventory, host), *memory, "user"]
    return [python, "-I", "-m", isolation.__name__, *settings, "--"]


def for_commands(inventory: Inventory, host: Host) -> list[str]:
    """Return the words before a person's command on a host of this machine.

    They run this version's file: the host may have an older one.
    """
    if not abilities(inventory).has_namespace:
        return []
    return [sys.executable, "-IS", isolation.__file__, *_settings(inventory, host), "--"]


def _settings(inventory: Inventory, host: Host) -> list[str]:
    settings = []
    if abilities(inventory).has_namespace:
        settings += [f"name={host.name}", *(f"host={h.name}:{h.address}" for h in inventory.hosts)]
    if inventory.programs_of(host) and not _mentions(inventory, host, "/run/postgresql"):
        settings.append(f"sockets={inventory.folder(host)}/run/postgresql")
    return settings


def _mentions(inventory: Inventory, host: Host, folder: str) -> bool:
    """Return True if the inventory names a folder for this host: then it must stay in sight."""
    return folder in repr((host.data, inventory.cluster.python, inventory.programs_of(host)))
