"""Suggest what to change when one of the user's programs fails to start, based on its output.

The advice names the ways in which this kind of host differs from the user's terminal, and from
other kinds of hosts.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

from provision import system_programs
from provision.agent.programs.launch import first_unprivileged_port
from provision.agent.programs.ready import NOT_FOUND
from provision.host.programs import shared_ports
from provision.inventory.programs import UserProgram
from provision.inventory.schema import Inventory

MISSING_MODULE = re.compile(r"No module named '?(\w+)")
#: What our start script, a shell and `env` print if a command is not in PATH.
MISSING_COMMAND = re.compile(f"{NOT_FOUND}|: (command )?not found|env: .*No such file")
MISSING_FULL_PATH = re.compile(rf"/\S+: {NOT_FOUND}")
MISSING_FILE = re.compile("No such file|can't cd|cannot open")
#: How C, Node and Java report EACCES.
DENIED = re.compile("permission denied|EACCES|AccessDenied", re.IGNORECASE)
PORT_IN_USE = re.compile("address (already )?in use", re.IGNORECASE)


def for_output(output: str, program: UserProgram, inventory: Inventory) -> list[str]:
    """Return lines of advice for a program that has printed `output`, or [] if we have none."""
    if modules := MISSING_MODULE.findall(output):
        return _missing_module_advice(modules[-1], program, inventory.path.parent)
    if MISSING_COMMAND.search(output):
        return _missing_command_advice(output, program, inventory)
    if advice := _port_advice(output, program, inventory):
        return advice
    if DENIED.search(output):
        return _permission_advice(inventory)
    if MISSING_FILE.search(output):
        return ["Only listed files are copied to hosts. Add any missing paths to files = [...]."]
    return []


def _missing_command_advice(output: str, program: UserProgram, inventory: Inventory) -> list[str]:
    if MISSING_FULL_PATH.search(output):
        lines = ["Check that the file exists on the host, and that it is executable."]
    else:
        path = dict(program.environment).get("PATH", system_programs.PATH)
        lines = [
            f"The program's PATH is {path}.",
            "If the command is elsewhere, give its full path or set PATH in `environment`.",
        ]

    if _has_own_user(inventory):
        lines.append(
            f"Programs run as the user {inventory.worker_user}, which cannot enter private"
            " directories."
        )
    return lines


def _port_advice(output: str, program: UserProgram, inventory: Inventory) -> list[str]:
    if PORT_IN_USE.search(output) and shared_ports.are_shared(inventory):
        return ["These hosts share this machine's ports. Listen on {address} only."]

    # Some servers keep running without their port, and their last lines do not mention it.
    lowest_port = _lowest_allowed_port(inventory)
    for role in program.roles:
        if role.ready_port and role.ready_port < lowest_port:
            return [
                f"Without root or namespaces, programs cannot listen on port {role.ready_port}."
                f" Use port {lowest_port} or higher, or provision as root."
            ]
    return []


def _permission_advice(inventory: Inventory) -> list[str]:
    lines = ["Programs are unprivileged, so keep their PID files, logs and data in {data}."]
    if _has_own_user(inventory):
        lines.append(f"On these hosts, they run as the user {inventory.worker_user}.")
    if lowest_port := _lowest_allowed_port(inventory):
        lines.append(
            f"Without root or namespaces, they also cannot listen on ports below {lowest_port}."
        )
    return lines


def _lowest_allowed_port(inventory: Inventory) -> int:
    """Return the lowest port on which programs can listen, or 0 if they can use any port."""
    if shared_ports.are_shared(inventory) and not _has_own_user(inventory):
        return first_unprivileged_port()
    return 0


def _has_own_user(inventory: Inventory) -> bool:
    """Return False if the programs run as the user who provisions the cluster."""
    return inventory.worker_user != "root"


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
