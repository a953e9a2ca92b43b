"""The steps that give a host its own disk, `[cluster] disk`, or take it away.

provision/agent/disk.py carries them out.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from provision.agent.disk import ManageDisk
from provision.agent.faults.engine import EndFaults
from provision.agent.programs.lifecycle import ALL_PROGRAMS
from provision.agent.protocol import Request
from provision.connect import agent
from provision.host import server_commands
from provision.host.actions import Action, Command, PreconditionError
from provision.host.gathering.facts import Facts
from provision.host.supervisord.supervision import RELOAD, terminate
from provision.inventory.model import Host, Inventory
from provision.reporting.output import sudo_command

MOVE_SECONDS = 3600


def refusal(inventory: Inventory) -> str:
    """Return why a cluster's hosts have no disks of their own, with the remedy; "" if they have."""
    if not inventory.cluster.disk:
        return (
            'Disk faults require root and a separate disk for each host. Set disk = "2GiB" under'
            f" [cluster] in {inventory.path} and run `fab provision`."
        )
    if inventory.redis_user == "root":
        return (
            f"[cluster] disk in {inventory.path} requires root, because only root can mount disks."
            f" Remove the setting, or run `{sudo_command()}`."
        )
    return ""


def command(reason: str, inventory: Inventory, host: Host, request: Request[Any]) -> Command:
    """These steps come before the host's own agent is installed or upgraded."""
    python, folder = server_commands.python(inventory), inventory.folder(host)
    return Command(reason, *agent.with_own_copy(python, folder, request), timeout=MOVE_SECONDS)


def mounted(facts: Facts, inventory: Inventory, host: Host) -> Iterator[Action]:
    """Mount an image that is there, before any step looks for the host's data; end power cuts."""
    if inventory.cluster.disk and "loop" not in facts.disk:
        raise PreconditionError(
            "[cluster] disk requires loop devices, but /dev/loop-control does not exist. Run"
            " `modprobe loop`, start the container with --privileged, or remove the setting."
        )
    if "image" in facts.disk and not {"mounted", "linked"} <= facts.disk:
        # Programs that could not start without it wait ever longer between their tries.
        notify = (RELOAD,) if facts.programs else ()
        mount = command("mount the disk", inventory, host, ManageDisk(step="mount"))
        yield replace(mount, notify=notify)
    cuts = [fault["id"] for fault in facts.faults if fault["keeps_down"] == ALL_PROGRAMS]
    if cuts and facts.programs is not None:  # otherwise they end with the faults left behind
        yield command("restore power", inventory, host, EndFaults(ids=cuts))


def moved(facts: Facts, inventory: Inventory, host: Host, save_redis: str) -> Iterator[Action]:
    """Move the host's data to a disk of the inventory's size, or off it. Programs end for that."""
    size, folder = inventory.cluster.disk, inventory.folder(host)
    if {"linked", str(size)} <= facts.disk if size else "image" not in facts.disk:
        return
    if size:
        make = ManageDisk(step="make", size=size)
        yield command(f"create a {size >> 20:,} MiB disk", inventory, host, make)
    if f"{folder}/run" in facts.paths:
        users = [inventory.worker_user, inventory.redis_user]
        end = terminate(server_commands.python(inventory), folder, users)
        yield replace(end, command=f"{save_redis} </dev/null && {end.command}")
    place = "the host's disk" if size else "the machine's disk"
    yield command(f"move data to {place}", inventory, host, ManageDisk(step="move", size=size))
