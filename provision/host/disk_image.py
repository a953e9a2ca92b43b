"""Provisioning steps that add or remove a host's disk image (`[cluster] disk`).

The code that runs on the host is in provision/agent/dedicated_disk.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from faultline_common.reporting.output import sudo_command
from provision.agent.dedicated_disk import ManageDisk
from provision.agent.faults.engine import EndFaults
from provision.agent.programs.lifecycle import ALL_PROGRAMS
from provision.agent.protocol import Request
from provision.connect import agent
from provision.host import server_commands
from provision.host.facts import Facts
from provision.host.layout import program_names
from provision.host.operations import Action, Command, PreconditionError
from provision.host.supervision import RELOAD, stop_to_restart
from provision.inventory.schema import Host, Inventory

MOVE_SECONDS = 3600


def refusal(inventory: Inventory) -> str:
    """Return a message explaining why per-host disks are unavailable, or "" if they work."""
    if not inventory.cluster.disk:
        return (
            'Disk faults require root and a separate disk for each host. Set disk = "2GiB" under'
            f" [cluster] in {inventory.path} and run `fab provision`."
        )
    if inventory.redis_user == "root":
        return (
            f"{inventory.path} sets [cluster] disk, but mounting disks requires root."
            f" Remove the setting, or run `{sudo_command()}`."
        )
    return ""


def command(reason: str, inventory: Inventory, host: Host, request: Request[Any]) -> Command:
    """Build a command that runs an agent request on the host.

    The command uses the controller's copy of the agent, because the host's copy may not be ready
    yet.
    """
    python, folder = server_commands.python(inventory), inventory.folder(host)
    return Command(reason, *agent.with_own_copy(python, folder, request), timeout=MOVE_SECONDS)


def mounted(facts: Facts, inventory: Inventory, host: Host) -> Iterator[Action]:
    """Mount the host's existing disk image and end any simulated power cut.

    This must run before any step that reads the host's data.
    """
    if inventory.cluster.disk and "loop" not in facts.disk:
        raise PreconditionError(
            "[cluster] disk requires loop devices, but /dev/loop-control does not exist. Run"
            " `modprobe loop`, start the container with --privileged, or remove the setting."
        )
    is_usable = {"mounted", "linked"} <= facts.disk and "incomplete" not in facts.disk
    if "image" in facts.disk and not is_usable:
        # Programs that failed to start without the disk are backing off, so reload them.
        notify = (RELOAD,) if facts.programs else ()
        mount = command("mount the disk", inventory, host, ManageDisk(step="mount"))
        yield replace(mount, notify=notify)
    cuts = [fault["id"] for fault in facts.faults if fault["keeps_down"] == ALL_PROGRAMS]
    # Otherwise, they are healed later along with other leftover faults.
    if cuts and facts.programs is not None:
        yield command("restore power", inventory, host, EndFaults(ids=cuts))


def moved(facts: Facts, inventory: Inventory, host: Host, save_redis: str) -> Iterator[Action]:
    """Stop the host's programs and move its data if `[cluster] disk` has changed."""
    size, folder = inventory.cluster.disk, inventory.folder(host)
    if {"linked", str(size)} <= facts.disk if size else "image" not in facts.disk:
        return
    if size:
        make = ManageDisk(step="make", size=size)
        yield command(f"create a {size >> 20:,} MiB disk", inventory, host, make)
    if f"{folder}/run" in facts.paths:
        python = server_commands.python(inventory)
        stop = stop_to_restart(python, folder, inventory.users, program_names(inventory, host))
        yield replace(stop, command=f"{save_redis} </dev/null && {stop.command}")
    place = "the host's disk" if size else "the machine's disk"
    yield command(f"move data to {place}", inventory, host, ManageDisk(step="move", size=size))
