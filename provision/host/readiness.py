"""Ask a host which of the user's own programs are ready (faultline/faults/host/ready.py)."""

from __future__ import annotations

import json
import shlex

from provision.connect.contract import Connector
from provision.host.layout import program_names
from provision.inventory.model import Host, Inventory


def own_checks(inventory: Inventory, host: Host) -> list[str]:
    """Return the check of each of a host's own programs."""
    checks = []
    for program in inventory.programs_of(host):
        kind, _, where = program.ready.partition(":")
        checks.append(f"{program.name}={kind}:{host.address}:{where}" if kind else program.name)
    return checks


def ready_command(inventory: Inventory, host: Host, seconds: float, *, every: bool = False) -> str:
    """Return a command that waits until a host's own programs are ready, for at most `seconds`.

    With `every` it also waits until faultline's processes run. It prints a JSON object with the
    reason for each that is not ready, and then exits with 1.
    """
    folder, checks = inventory.folder(host), []
    if every and inventory.cluster.counting:
        own = [program.name for program in inventory.programs_of(host)]
        checks = [name for name in program_names(inventory, host) if name not in own]
    checks += own_checks(inventory, host)
    words = ["-m", "faults.host.ready", f"{seconds:g}", folder, *checks]
    return shlex.join([f"{folder}/env/bin/python", "-I", *words])


def unready(
    connector: Connector, inventory: Inventory, host: Host, seconds: float, *, every: bool = False
) -> dict[str, str]:
    """Return the reasons, by name, why programs are not ready, as `ready_command` prints them.

    Raises ConnectorError.
    """
    if not (every or inventory.programs_of(host)):
        return {}
    command = f"{ready_command(inventory, host, seconds, every=every)} || [ $? = 1 ]"
    printed = connector.run(command, timeout=seconds + 60).stdout
    if not printed:  # by an earlier version, which does not know them
        names = [program.name for program in inventory.programs_of(host)] or ["faultline"]
        return dict.fromkeys(names, "needs a newer host: fab provision")
    reasons: dict[str, str] = json.loads(printed)
    return reasons
