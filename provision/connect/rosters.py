"""The roster, a file on each host that says what the cluster consists of and where it came from.

The inventory says what is wanted, and the rosters say what exists. Only `provision` and `destroy`
act on a difference between them. For other commands, `Hosts` calls `require_match` on the way to
every host.

A roster has the hosts' addresses, but not their SSH proxy commands or keys, because data from a
host must never control what runs on the controller. To connect to a host that is not in the
inventory, the controller borrows those settings from the first host that is.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from glob import glob
from pathlib import Path
from socket import gethostname
from typing import Any

from faultline_common.files.json_object import json_object
from faultline_common.reporting.exit_codes import CommandError
from faultline_migrations import FORMAT, FORMAT_FILE, UNNUMBERED
from faultline_migrations.rosters import upgrade_roster
from provision.connect.factory import capabilities
from provision.inventory.fields import read_table
from provision.inventory.schema import LOCAL_HOST, SSH_HOST, Host, Inventory

#: The name of the roster in a host's etc/ directory.
ROSTER = "hosts.json"
#: The files in a host's directory that `_decode` reads.
FILES = (f"etc/{ROSTER}", "etc/wc.json", FORMAT_FILE)
#: The keys of a [[hosts]] table that a roster records.
PLACE = ("name", "address", "user", "port", "ssh_address", "data")
#: What to say after the name of a host whose format is not ours.
OTHER_VERSION = "runs another version. Run `fab provision`."
NEWER_VERSION = "runs a newer version of faultline. Use that version to manage or destroy it."


class InventoryMismatch(CommandError):
    """The inventory does not describe the cluster that exists."""

    kind = "mismatch"


class OtherVersion(InventoryMismatch):
    """A host runs another version of faultline than the controller."""


@dataclass(frozen=True)
class Project:
    """The inventory that a cluster was provisioned from, and the code that came with it."""

    machine: str
    inventory: str
    #: The names of its programs, separated by commas.
    programs: str
    #: A checksum of its programs and solution.
    checksum: str

    @property
    def location(self) -> str:
        is_here = self.machine == gethostname()
        return self.inventory if is_here else f"{self.inventory} on {self.machine}"

    def has_inventory(self, inventory: Inventory) -> bool:
        return (self.machine, self.inventory) == (gethostname(), str(inventory.path.resolve()))


@dataclass(frozen=True)
class Roster:
    """The cluster according to one host.

    `orphans` have been removed from the inventory, but have not been destroyed yet. `settings` is
    the result of `shared_settings`. `format` is that of the host's data, which has its own file.
    """

    members: tuple[Host, ...]
    orphans: tuple[Host, ...] = ()
    settings: Mapping[str, object] = field(default_factory=dict)
    project: Project | None = None
    format: int = FORMAT

    def without(self, names: Collection[str]) -> Roster:
        members = tuple(host for host in self.members if host.name not in names)
        orphans = tuple(host for host in self.orphans if host.name not in names)
        return replace(self, members=members, orphans=orphans)

    def encode(self) -> bytes:
        """Return the roster as a single line of JSON."""
        hosts = (*self.members, *self.orphans)
        document = {
            "hosts": [{key: getattr(host, key) for key in PLACE} for host in hosts],
            "members": [host.name for host in self.members],
            "settings": self.settings,
            "project": asdict(self.project) if self.project else None,
        }
        return (json.dumps(document) + "\n").encode()


def shared_settings(inventory: Inventory) -> dict[str, object]:
    """Return the settings on which the inventory and the hosts must agree.

    Each key is also the label that names the setting in an error message.
    """
    settings: dict[str, object] = {
        "[cluster] counting": inventory.cluster.counting,
        "[workers] user": inventory.workers.user,
    }
    if inventory.cluster.counting:
        settings["[redis] replication"] = inventory.redis.replication
        settings["[redis] port"] = inventory.redis.port

    replicas = inventory.replicas or inventory.solution_replicas
    # A cluster's only replica takes the first host's name, so the first host must not change.
    if len(replicas) == 1:
        settings["The first host"] = replicas[0].name
    return settings


def read_command(host_folders: str) -> str:
    """Return a shell command that prints the rosters in the directories that match a glob."""
    paths = " ".join(f"{host_folders}/{name}" for name in FILES)
    return f"grep -aHs '' {paths}"


def from_output(inventory: Inventory, output: str) -> dict[Path, Roster]:
    """Return the rosters that `read_command` printed, by host directory."""
    files = defaultdict[Path, dict[str, str]](dict)
    for line in output.splitlines():
        # grep prints each line as PATH:TEXT. Any other line comes from the login shell.
        path, _, text = line.partition(":")
        for name in FILES:
            if path.endswith(f"/{name}"):
                texts = files[Path(path.removesuffix(name))]
                texts[name] = texts.get(name, "") + text
    return _from_files(inventory, files)


def on_this_machine(inventory: Inventory, host_folders: str) -> dict[Path, Roster]:
    """Return the readable rosters in the directories that match a glob, by host directory."""
    files = defaultdict[Path, dict[str, str]](dict)
    for folder in map(Path, glob(host_folders)):
        for name in FILES:
            with suppress(OSError):
                files[folder][name] = (folder / name).read_text("utf-8", "replace")
    return _from_files(inventory, files)


def _from_files(
    inventory: Inventory, files: Mapping[Path, Mapping[str, str]]
) -> dict[Path, Roster]:
    """Return the rosters by host directory, except for damaged and empty ones.

    `files` has the contents of the FILES in each host's directory, as far as they exist.
    """
    rosters = {}
    for folder, texts in sorted(files.items()):
        try:
            roster = _decode(inventory, *(texts.get(name, "") for name in FILES))
        except KeyError, TypeError:  # the files are damaged, which `provision` repairs
            continue
        if roster.members:
            rosters[folder] = roster
    return rosters


def _decode(inventory: Inventory, roster_text: str, config_text: str, format_text: str) -> Roster:
    """Decode a host's roster. Raises KeyError or TypeError if it is damaged."""
    document = upgrade_roster(json_object(roster_text), json_object(config_text))
    member_names = document["members"]
    settings = document["settings"]
    if not isinstance(member_names, list) or not isinstance(settings, dict):
        raise TypeError("A roster's members must be a list, and its settings must be an object.")

    hosts = [host for entry in document["hosts"] if (host := _decode_host(inventory, entry))]
    project = _decode_project(document["project"]) if document["project"] else None
    return Roster(
        members=tuple(host for host in hosts if host.name in member_names),
        orphans=tuple(host for host in hosts if host.name not in member_names),
        settings=settings,
        project=project,
        format=int(format_text) if format_text.strip().isdecimal() else UNNUMBERED,
    )


def _decode_project(entry: Mapping[str, str]) -> Project:
    """Decode a roster's project. Raises TypeError if it is damaged."""
    project = Project(**entry)
    if not all(isinstance(value, str) for value in entry.values()):
        raise TypeError("Every field of a roster's project must be a string.")
    return project


def _decode_host(inventory: Inventory, entry: Mapping[str, Any]) -> Host | None:
    """Return the host that a roster's entry describes, or None if the entry is invalid."""
    settings = _validated_settings(inventory, entry)
    if settings is None:
        return None

    if not settings.get("ssh_address"):
        settings["ssh_address"] = settings["address"]
    # A roster does not record everything, so borrow the other settings from the first host.
    return replace(inventory.hosts[0], **settings)


def _validated_settings(inventory: Inventory, entry: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the host settings in a roster's entry, or None if they are invalid.

    The settings must follow the same rules as a [[hosts]] table in an inventory.
    """
    schema = LOCAL_HOST if capabilities(inventory).is_local else SSH_HOST
    keys = [key for key in PLACE if key in entry and key in schema]

    # Leave out default values, because an unset user ("") or port (0) would fail validation.
    table = {key: entry[key] for key in keys if entry[key] != schema[key].default}
    problems: list[str] = []
    settings = read_table("", table, schema, problems)  # fills the defaults back in
    if problems:
        return None
    return {key: settings[key] for key in keys}


def current(inventory: Inventory, rosters: Mapping[str, Roster]) -> dict[str, Roster]:
    """Leave out the rosters of orphans, which are out of date, unless there are no others."""
    listed = {host.name: rosters[host.name] for host in inventory.hosts if host.name in rosters}
    return listed or dict(rosters)


def unlisted(inventory: Inventory, hosts: Iterable[Host]) -> list[Host]:
    """Return those of `hosts` that are not in the inventory, once each and sorted by name."""
    listed = {host.name for host in inventory.hosts}
    by_name = {host.name: host for host in hosts}
    return [by_name[name] for name in sorted(by_name.keys() - listed)]


def orphans(inventory: Inventory, rosters: Mapping[str, Roster]) -> list[Host]:
    """Return the hosts that a roster lists, but that are not in the inventory."""
    hosts: list[Host] = []
    for roster in rosters.values():
        hosts += roster.members + roster.orphans
    return unlisted(inventory, hosts)


def require_same_version(inventory: Inventory, rosters: Mapping[str, Roster]) -> None:
    """Raise OtherVersion if a host cannot answer our requests, given the rosters by host name."""
    for name, roster in current(inventory, rosters).items():
        if roster.format > FORMAT:
            raise OtherVersion(f"{name} {NEWER_VERSION}")
        if roster.format < FORMAT:
            raise OtherVersion(f"{name} {OTHER_VERSION}")


def require_match(inventory: Inventory, rosters: Mapping[str, Roster]) -> None:
    """Raise InventoryMismatch if the inventory differs from the rosters, given by host name."""
    for name, roster in current(inventory, rosters).items():
        differences = [
            *_host_differences(inventory, roster),
            *_setting_differences(inventory, roster),
        ]
        if differences:
            raise InventoryMismatch(
                f"{inventory.path} does not match cluster {inventory.cluster.name}, according to"
                f" {name}. {' '.join(differences)} {_remedy(inventory, roster.project)}"
            )


def _remedy(inventory: Inventory, project: Project | None) -> str:
    """Say what to do about a mismatch, depending on where the cluster was provisioned from."""
    if project and project.has_inventory(inventory):
        return "Run `fab provision` to apply it, or undo your changes."

    source = f" ({project.location})" if project else ""
    return (
        f"Use the inventory that the cluster was provisioned from{source}, or run"
        " `fab provision` to change the cluster."
    )


def _host_differences(inventory: Inventory, roster: Roster) -> Iterator[str]:
    """Yield a sentence for each host on which the inventory and the roster disagree."""
    for host in unlisted(inventory, roster.members):
        yield f"The cluster has a host {host.name} ({host.address}) that is not in the inventory."

    members = {host.name: host for host in roster.members}
    for host in inventory.hosts:
        member = members.get(host.name)
        if member is None:
            yield f"{host.name} is in the inventory, but has not been added to the cluster."
        elif member.address != host.address:
            yield f"The address of {host.name} is {member.address}, not {host.address}."
        elif member.data != host.data:
            yield f"The data directory of {host.name} is {member.data}, not {host.data}."


def _setting_differences(inventory: Inventory, roster: Roster) -> Iterator[str]:
    """Yield a sentence for each setting that the roster records with a different value."""
    for label, wanted in shared_settings(inventory).items():
        actual = roster.settings.get(label, wanted)
        if actual != wanted:
            yield f"{label} is {_show(actual)} on the hosts, but {_show(wanted)} in the inventory."


def _show(value: object) -> str:
    return "unset" if value == "" else json.dumps(value)
