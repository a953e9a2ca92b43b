"""Provisioning steps that add or remove a host's disk image (`[cluster] disk`).

The code that runs on the host is in provision/agent/dedicated_disk.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from faultline_common.reporting.output import sudo_command
from provision.agent.dedicated_disk import ManageDisk
from provision.agent.facts import DiskFact
from provision.agent.faults.engine import EndFaults
from provision.agent.programs.lifecycle import ALL_PROGRAMS
from provision.agent.traits import Trait
from provision.host.facts import Facts
from provision.host.layout import program_names
from provision.host.operations import Action, Command, PreconditionError
from provision.host.probes import server_commands
from provision.host.supervisord.supervision import RELOAD, stop_to_restart
from provision.inventory.schema import Host, Inventory

MOVE_SECONDS = 3600
MIB = 1 << 20


def refusal(inventory: Inventory) -> str:
    """Return a message explaining why per-host disks are unavailable, or "" if they work."""
    if not inventory.cluster.disk:
        return (
            'Disk faults require root and a separate disk for each host. Set disk = "2GiB" under'
            f" [cluster] in {inventory.path} and run `fab provision`."
        )
    if server_commands.is_single_user(inventory):
        return (
            f"{inventory.path} sets [cluster] disk, but mounting disks requires root."
            f" Remove the setting, or run `{sudo_command()}`."
        )
    return ""


def _command(reason: str, request: ManageDisk | EndFaults) -> Command:
    return Command(reason, request=request, timeout=MOVE_SECONDS)


def mount(facts: Facts, inventory: Inventory) -> Iterator[Action]:
    """Mount the host's existing disk image, and end any stall or simulated power cut.

    This must run before any step that reads the host's data.
    """
    if inventory.cluster.disk and not facts.disk.supports_loop_devices:
        raise PreconditionError(
            "[cluster] disk requires loop devices, but /dev/loop-control does not exist. Run"
            " `modprobe loop`, start the container with --privileged, or remove the setting."
        )

    stalls = [fault.id for fault in facts.faults if Trait.STALLS_DISK in fault.traits]
    if stalls:
        yield _command("end the disk stall", EndFaults(ids=stalls))

    if facts.disk.has_image and not facts.disk.is_usable:
        # Programs that failed to start without the disk are backing off, so reload them.
        notify = (RELOAD,) if facts.programs else ()
        mount_disk = _command("mount the disk", ManageDisk(step="mount"))
        yield replace(mount_disk, notify=notify)

    # If supervisord is down, power cuts are healed later along with other leftover faults.
    power_cuts = [fault.id for fault in facts.faults if fault.keeps_down == ALL_PROGRAMS]
    if power_cuts and facts.is_supervisord_running:
        yield _command("restore power", EndFaults(ids=power_cuts))


def move_data(facts: Facts, inventory: Inventory, host: Host, save_redis: str) -> Iterator[Action]:
    """Stop the host's programs and move its data if `[cluster] disk` has changed.

    The data moves to a new disk image, or back to the machine's disk if the setting was removed.
    """
    size = inventory.cluster.disk
    if _is_in_place(facts.disk, size):
        return

    wants_image = bool(size)
    if wants_image:
        make = ManageDisk(step="make", size=size)
        yield _command(f"create a {size // MIB:,} MiB disk", make)

    folder = inventory.folder(host)
    may_have_programs = f"{folder}/run" in facts.paths
    if may_have_programs:
        stop = stop_to_restart(folder, inventory.users, program_names(inventory, host))
        yield replace(stop, command=save_redis)

    place = "the host's disk" if wants_image else "the machine's disk"
    move = ManageDisk(step="move", size=size)
    yield _command(f"move data to {place}", move)


def _is_in_place(disk: DiskFact, size: int) -> bool:
    """Return True if the data is on an image of `size` bytes. A size of 0 means no image."""
    if not size:
        return not disk.has_image
    return disk.holds_data and disk.image_size == size
