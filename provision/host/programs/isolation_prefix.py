"""Command prefixes that isolate a process, as if each host were a separate machine.

They set up the process's hostname, user and shared memory. The code that runs on the host is in
provision/agent/programs/isolation.py and launch.py.
"""

from __future__ import annotations

import sys

from provision.agent.programs import isolation, launch, prepare
from provision.connect.factory import capabilities
from provision.host.layout import ProgramPaths
from provision.inventory.schema import Host, Inventory


def for_program(
    inventory: Inventory, host: Host, program: str, *, prepares: bool = False
) -> list[str]:
    """Return the command prefix that isolates a user program and switches from root to its user.

    With `prepares`, it also copies the program's files, and runs `init` if necessary.
    """
    folder = inventory.folder(host)
    paths = ProgramPaths(folder, program)
    settings = host_settings(inventory, host)
    if not _uses_real_folder(inventory, host, "/dev/shm"):  # noqa: S108
        settings.append("memory")
    settings += [f"user={inventory.worker_user}", f"home={paths.work}"]

    launcher = [prepare.__name__, paths.shipment] if prepares else [launch.__name__]
    return [f"{folder}/env/bin/python", "-I", "-m", *launcher, *settings, "--"]


def for_commands(inventory: Inventory, host: Host) -> list[str]:
    """Return the command prefix that isolates an ad hoc command on a local host.

    The prefix runs the controller's copy of the isolation script, because the host's copy may be
    outdated.
    """
    if not capabilities(inventory).has_namespace:
        return []
    return [sys.executable, "-IS", isolation.__file__, *host_settings(inventory, host), "--"]


def host_settings(inventory: Inventory, host: Host) -> list[str]:
    """Return the isolation script's arguments for the host's name, its peers and its sockets."""
    settings = []
    if capabilities(inventory).has_namespace:
        settings.append(f"name={host.name}")
        settings += [f"host={peer.name}:{peer.address}" for peer in inventory.hosts]

    # Each host needs its own directory for PostgreSQL's sockets, or their names would clash.
    if inventory.programs_of(host) and not _uses_real_folder(inventory, host, "/run/postgresql"):
        settings.append(f"sockets={inventory.folder(host)}/run/postgresql")
    return settings


def _uses_real_folder(inventory: Inventory, host: Host, folder: str) -> bool:
    """Return True if the host may need the machine's own `folder`, so isolation must not hide it.

    We assume so if the path appears anywhere in the host's settings.
    """
    settings = (host.data, inventory.cluster.python, inventory.programs_of(host))
    return folder in repr(settings)
