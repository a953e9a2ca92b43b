"""Suggest what to change when one of the user's programs fails to start, based on its output.

The advice names the ways in which this kind of host differs from the user's terminal, and from
other kinds of hosts.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

from provision import system_programs
from provision.agent.programs.ready import NOT_FOUND
from provision.connect.factory import capabilities
from provision.inventory.programs import UserProgram
from provision.inventory.schema import Inventory

MISSING_MODULE = re.compile(r"No module named '?(\w+)")
#: What our start script, a shell and `env` print if a command is not in PATH.
MISSING_COMMAND = re.compile(f"{NOT_FOUND}|: (command )?not found|env: .*No such file")
MISSING_FILE = re.compile("No such file|can't cd|cannot open")
#: How C, Node and Java report EACCES.
DENIED = re.compile("permission denied|EACCES|AccessDenied", re.IGNORECASE)
PORT_IN_USE = re.compile("address (already )?in use", re.IGNORECASE)


def for_output(output: str, program: UserProgram, inventory: Inventory) -> list[str]:
    """Return lines of advice for a program that has printed `output`, or [] if we have none."""
    if modules := MISSING_MODULE.findall(output):
        return _missing_module_advice(modules[-1], program, inventory.path.parent)
    if MISSING_COMMAND.search(output):
        return _missing_command_advice(program, inventory)
    if PORT_IN_USE.search(output) and _shares_network(inventory):
        return ["These hosts share this machine's ports. Listen on {address} only."]
    if DENIED.search(output):
        return _permission_advice(inventory)
    if MISSING_FILE.search(output):
        return ["Only listed files are copied to hosts. Add any missing paths to files = [...]."]
    return []


def _missing_command_advice(program: UserProgram, inventory: Inventory) -> list[str]:
    path = dict(program.environment).get("PATH", system_programs.PATH)
    lines = [
        f"The program's PATH is {path}.",
        "If the command is installed elsewhere, give its full path or set PATH in `environment`.",
    ]
    if _has_own_user(inventory):
        lines.append(f"The user {inventory.worker_user} must be able to execute it.")
    return lines


def _permission_advice(inventory: Inventory) -> list[str]:
    lines = ["Programs are unprivileged, so keep their PID files, logs and data in {data}."]
    if _has_own_user(inventory):
        lines.append(
            f"On these hosts, they run as the user {inventory.worker_user}, which cannot read your"
            " private files. List those in files = [...]."
        )
    elif _shares_network(inventory):
        lines.append("Without root or namespaces, they also cannot listen on ports below 1024.")
    return lines


def _has_own_user(inventory: Inventory) -> bool:
    """Return False if the programs run as whoever provisions the cluster."""
    return inventory.worker_user != "root"


def _shares_network(inventory: Inventory) -> bool:
    connector = capabilities(inventory)
    return connector.is_local and not connector.has_namespace


def _missing_module_advice(module: str, program: UserProgram, folder: Path) -> list[str]:
    """Suggest listing a module in `files` if it is in `folder`, and otherwise in `pip`."""
    for name in (f"{module}.py", module):
        if (folder / name).exists():
            return [f'Only listed files are copied to hosts. Add "{name}" to files = [...].']

    packages = "the packages listed in `pip`" if program.pip else "the system's packages"
    pip = json.dumps([*program.pip, module])
    return [
        f"On hosts, python3 uses {packages}, not your virtual environment.",
        f"Set pip = {pip} under [[programs]]. The package name may differ from the module's.",
    ]
