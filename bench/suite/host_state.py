"""Record what `fab provision` put on its hosts, so that other tools can set up the same cluster.

The record is an Ansible inventory in JSON format, which the pyinfra deploy also reads. Each host's
variables are the fields of `HostState`.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import stat
import subprocess
from dataclasses import asdict, dataclass
from pathlib import Path

from bench.suite.ssh_hosts import SshHosts
from provision.host import layout
from provision.host.probes import server_commands
from provision.host.supervisord import supervision
from provision.inventory.schema import Host, Inventory
from provision.software.wheels import Platform, bundle

WAIT_SECONDS = 120


@dataclass
class Entry:
    """A directory or file on a host. For a file, ``source`` is the path of our copy."""

    path: str
    owner: str
    group: str
    mode: str
    source: str = ""


@dataclass
class HostState:
    """How to reach a host, what it must contain, and the commands that bring it to life."""

    address: str
    login_key: str
    known_hosts: str
    python: str
    users: list[str]
    directories: list[Entry]
    files: list[Entry]
    #: The host's directory, in which `env` is a link to `virtualenv`.
    folder: str
    virtualenv: str
    #: The path of our copy of the program that installs `virtualenv`.
    bundle: str
    supervisorctl: str
    #: The programs that must restart when wc.json changes, as arguments for supervisorctl.
    config_readers: str
    load_functions: str
    await_ready: str


def record(hosts: SshHosts, inventory: Inventory, destination: Path) -> None:
    """Copy the state of provisioned hosts to a new directory, and describe it in hosts.json."""
    destination.mkdir()
    states = {}
    for host in inventory.hosts:
        states[host.name] = asdict(_host_state(hosts, inventory, host, destination))
    (destination / "hosts.json").write_text(json.dumps({"all": {"hosts": states}}, indent=2))


def _host_state(hosts: SshHosts, inventory: Inventory, host: Host, destination: Path) -> HostState:
    folder = inventory.folder(host)
    virtualenv = str(hosts.path(host, f"{folder}/env").readlink())
    python = _interpreter(hosts.path(host, f"{virtualenv}/bin/python"))
    bundle_file = destination / "bundle.pyz"
    if not bundle_file.exists():
        bundle_file.write_bytes(bundle(_platform(python)).content)
    entries = _copy_entries(hosts, inventory, host, destination / host.name)
    load = server_commands.admin_command(inventory, host, "load")
    return HostState(
        address=host.address,
        login_key=str(hosts.login_key),
        known_hosts=str(hosts.known_hosts),
        python=python,
        users=inventory.users,
        directories=[entry for entry in entries if not entry.source],
        files=[entry for entry in entries if entry.source],
        folder=folder,
        virtualenv=virtualenv,
        bundle=str(bundle_file),
        supervisorctl=supervision.supervisorctl(folder),
        config_readers=_config_readers(inventory, host),
        load_functions=f"{load} --wait {WAIT_SECONDS}",
        await_ready=_await_ready(inventory, host),
    )


def _copy_entries(hosts: SshHosts, inventory: Inventory, host: Host, copies: Path) -> list[Entry]:
    """List the directories and files that provisioning manages, and copy the files."""
    owners = _names_by_id(hosts.path(host, "/etc/passwd"))
    groups = _names_by_id(hosts.path(host, "/etc/group"))
    entries = []
    for path in sorted(layout.managed_paths(inventory, host)):
        original = hosts.path(host, path)
        if original.is_symlink() or not original.exists():
            continue
        status = original.stat()
        mode = f"{stat.S_IMODE(status.st_mode):o}"
        entry = Entry(path, owners[status.st_uid], groups[status.st_gid], mode)
        if original.is_file():
            copy = copies / path.removeprefix("/")
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(original, copy)
            entry.source = str(copy)
        entries.append(entry)
    return entries


def _names_by_id(database: Path) -> dict[int, str]:
    """Parse /etc/passwd or /etc/group."""
    rows = [line.split(":") for line in database.read_text().splitlines()]
    return {int(number): name for name, _, number, *_ in reversed(rows)}


def _interpreter(link: Path) -> str:
    """Return the system Python that a virtual environment's link leads to."""
    target = link.readlink()
    return str(target) if target.is_absolute() else _interpreter(link.parent / target)


def _platform(python: str) -> Platform:
    script = "import sys; print(*sys.version_info[:3])"
    version = subprocess.check_output([python, "-c", script], text=True)
    return Platform(tuple(map(int, version.split())), os.uname().machine)


def _config_readers(inventory: Inventory, host: Host) -> str:
    groups = supervision.program_groups(layout.program_names(inventory, host))
    return shlex.join(f"{group}:*" for group in groups if group not in ("redis", "commands"))


def _await_ready(inventory: Inventory, host: Host) -> str:
    """Return a command that waits until a host can take a job, as `fab provision` does."""
    checks = {}
    for name in layout.program_names(inventory, host):
        checks[name] = "worker" if "worker" in name else ""
    folder = inventory.folder(host)
    program = (
        "import sys; from provision.agent.programs.ready import AwaitReady;"
        f" sys.exit(bool(AwaitReady(checks={checks!r}, seconds={WAIT_SECONDS}).run({folder!r})))"
    )
    return shlex.join([f"{folder}/env/bin/python", "-I", "-c", program])
