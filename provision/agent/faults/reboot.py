"""Clean up after a fault that was active when the machine went down.

A reboot ends every fault, but the usual `heal` is unsafe afterwards. The recorded PIDs may belong
to other processes, and supervisord may not be running. Only what can outlast a reboot is undone.
"""

from contextlib import suppress
from pathlib import Path

from provision.agent.protocol import decode
from provision.agent.records.records import Record

#: The faults that work by creating files, and so stay in effect until they are healed.
FILE_BASED = ("FillDisk", "ArmCrashPoint", "StallClients")


def has_ended(record: Record) -> bool:
    """Return True if a reboot has already removed a fault's effect."""
    return record.predates_boot and record.effect["action"] not in FILE_BASED


def clean_up(folder: str, record: Record) -> None:
    """Remove what is left of a fault from an earlier boot. Raises OSError on failure."""
    from cgroups.detect import hierarchy  # noqa: PLC0415 - slow, and rarely needed
    from provision.agent.faults import power  # noqa: PLC0415

    action, fault = record.effect["action"], decode(record.effect)
    if action in FILE_BASED:
        fault.heal(folder, record)
    elif action == "PowerCut":
        # An unfinished cut would otherwise be completed later, and kill the new processes.
        for name in (power.DUE, "disk.new"):
            Path(folder, name).unlink(missing_ok=True)
    elif action == "LimitCpu":
        # Emulated cgroups are ordinary files. Real ones are gone, and healing would recreate them.
        if hierarchy().limit(fault.group) is not None:
            fault.heal(folder, record)
    elif action == "Partition":
        # Normally nothing is left, but a firewall service may have saved and restored our rules.
        fault.heal(folder, record._replace(before=None))
    elif action == "ShellFault":
        with suppress(OSError):  # the script may expect a process that no longer exists
            fault.heal(folder, record._replace(before=""))
