"""Decide whether local hosts run in network namespaces or as plain processes.

An existing cluster keeps its connection type until it is destroyed. The type is recorded on disk,
because the machine's restrictions can change while the cluster runs. A new cluster with
`connection = "auto"` uses namespaces if they work on this machine. Plain processes get loopback
addresses derived from the user ID and the cluster directory, so several clusters can run side by
side.
"""

from __future__ import annotations

import os
import pwd
import re
import stat
import sysconfig
from contextlib import suppress
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from zlib import crc32

from faultline_common.reporting.exit_codes import UsageError
from provision import own_namespaces, system_programs
from provision.connect import data_link
from provision.connect.factory import capabilities
from provision.inventory.schema import DEFAULT_DATA, SOCKET_PATH_BYTES, Inventory

#: The marker file in directories that provisioning created. `destroy` leaves unmarked directories
#: alone. For a plain-process cluster, the file contains LOOPBACK.
MARK = ".faultline"
NETNS, LOOPBACK = "netns", "loopback"
KINDS = {NETNS: "network namespaces", LOOPBACK: "plain processes"}
#: The capabilities needed to create namespaces and to switch users, by bit number.
FOR_NAMESPACES = {12: "NET_ADMIN", 19: "SYS_PTRACE", 21: "SYS_ADMIN"}
FOR_USERS = {0: "CHOWN", 1: "DAC_OVERRIDE", 3: "FOWNER", 5: "KILL", 6: "SETGID", 7: "SETUID"}
#: The hint to show when a feature is unavailable with plain processes.
REMEDY = "Use hosts in network namespaces or over SSH (see docs/reference/platforms.md)."


def placed(inventory: Inventory) -> Inventory:
    """Resolve the inventory's connection type, addresses and data directory for this machine.

    Raises UsageError if the inventory's settings cannot be used on this machine or conflict with an
    existing cluster.
    """
    name, wanted = inventory.cluster.name, inventory.cluster.connection
    if wanted == "ssh":
        return inventory
    if not system_programs.is_linux():
        raise UsageError(f"{inventory.path}: {system_programs.NEEDS_LINUX}")
    if "musl" in (sysconfig.get_config_var("HOST_GNU_TYPE") or ""):
        raise UsageError(
            f"{inventory.path}: Hosts require glibc, but this system uses musl (like Alpine). Use"
            ' a distribution such as Debian, or set connection = "ssh".'
        )
    kind, data = _existing(name)
    if kind and wanted not in ("auto", kind):
        raise UsageError(
            f'{inventory.path} sets connection = "{wanted}", but cluster {name} already uses'
            f' {KINDS[kind]}. Set connection = "auto" to use or destroy the existing hosts.'
        )
    fallback = namespace_problem() if wanted == "auto" and not kind else ""
    kind = kind or (wanted if wanted != "auto" else LOOPBACK if fallback else NETNS)
    inventory = replace(inventory, cluster=replace(inventory.cluster, connection=kind))
    if capabilities(inventory).has_namespace:
        return inventory
    inventory = _on_loopback(inventory, data or _new_folder(inventory), fallback)
    if data:
        data_link.create(inventory)
    return inventory


def namespace_problem() -> str:
    """Return the reason why this user cannot use network namespaces, or "" if they work."""
    if os.geteuid() == 0 and (missing := missing_capabilities()):
        return f"This container is missing required capabilities ({', '.join(missing)})."
    may_install = os.geteuid() == 0 and not own_namespaces.is_only_user()
    if reason := system_programs.namespace_error(may_install=may_install):
        return (own_namespaces.forbidding_setting() if os.geteuid() else "") or reason
    return ""


def missing_capabilities(needed: dict[int, str] = FOR_NAMESPACES) -> list[str]:
    """Return the Linux capabilities in `needed` that this process does not have.

    In a container, even root may be missing some capabilities.
    """
    status = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    effective = int(status["CapEff"], 16)
    return [name for bit, name in needed.items() if not effective >> bit & 1]


def note(inventory: Inventory) -> str:
    """Return a notice for the user if the hosts run as plain processes, or "" otherwise."""
    if capabilities(inventory).has_firewall:
        return ""
    text = f"Hosts are plain processes on {inventory.cluster.subnet}"
    if reason := inventory.cluster.fallback:
        return f"{text}, because namespaces are unavailable. {reason}"
    return f"{text}."


def data_note(inventory: Inventory) -> str:
    """Return a notice for the user if the hosts' paths are in /var/tmp, or "" otherwise."""
    data = inventory.hosts[0].data
    if linked := inventory.cluster.linked_data:
        return f"Data is stored in {linked}, which the hosts reach through a link as {data}."
    if data != _temporary_folder(os.geteuid()):
        return ""
    return (
        f"Data is stored in {data}, which some systems clean. New clusters use"
        f" {own_namespaces.folder()} if you can write to it. Set XDG_DATA_HOME to choose another"
        " directory."
    )


def remapped_address_error(inventory: Inventory, text: str) -> str:
    """Check `text` for host addresses that have been remapped to loopback addresses.

    Hosts that run as plain processes do not use the addresses in the inventory, so traffic sent to
    those addresses would leave this machine. Return an error message if `text` contains such an
    address, or "" otherwise.
    """
    named = re.findall(r"\d+(?:\.\d+){3}", text)
    for host, address in zip(inventory.hosts, inventory.cluster.written, strict=False):
        if address in named:
            return (
                f"{address} is not an address on this machine. Hosts run as plain processes here,"
                f" so {host.name} uses {host.address} instead."
            )
    return ""


def data_folders() -> list[str]:
    """Return candidate data directories for plain-process hosts, in order of preference."""
    if os.geteuid() == 0 and os.access(os.path.dirname(DEFAULT_DATA), os.W_OK):
        return [DEFAULT_DATA]
    own = os.path.realpath(own_namespaces.folder())
    return [
        os.path.realpath(f"{own}/hosts"),
        f"{own}/{data_link.LINKED}",
        _temporary_folder(os.geteuid()),
    ]


def default_data_folders_of(user: pwd.struct_passwd) -> list[str]:
    """Return the directories in which an ordinary user's clusters are stored by default."""
    own = own_namespaces.default_folder(Path(user.pw_dir))
    folders = [f"{own}/{name}" for name in ("lib/faultline", "hosts", data_link.LINKED)]
    return [*folders, _temporary_folder(user.pw_uid)]


def _temporary_folder(uid: int) -> str:
    return f"{os.path.realpath('/var/tmp')}/faultline-{uid}"  # noqa: S108


def _existing(name: str) -> tuple[str, str]:
    """Look up an existing cluster and return its connection type and data directory.

    The directory is "" unless the hosts run as plain processes. Both values are "" if the cluster
    does not exist.
    """
    for data in filter(_is_ours, data_folders()):
        if _has_plain_processes(Path(data, name)):
            return LOOPBACK, data
    data = DEFAULT_DATA if os.geteuid() == 0 else f"{own_namespaces.folder()}/lib/faultline"
    return NETNS if os.path.exists(f"{data}/{name}/{MARK}") else "", ""


def _has_plain_processes(cluster_folder: Path) -> bool:
    with suppress(OSError):
        if LOOPBACK.encode() in (cluster_folder / MARK).read_bytes():
            return True
    # The marker may be damaged. Only plain processes have a directory of simulated partitions.
    with suppress(OSError):
        return any(b'"cuts"' in path.read_bytes() for path in cluster_folder.glob("*/etc/wc.json"))
    return False


def _new_folder(inventory: Inventory) -> str:
    """Choose a writable data directory.

    Unless it is reached through a link, its path must be short enough for Unix sockets and safe to
    embed in config files.
    """
    longest = max(len(host.name) for host in inventory.hosts)
    for data in data_folders():
        socket = f"{data}/{inventory.cluster.name}/{'h' * longest}/run/supervisor.sock"
        there = next(filter(os.path.exists, (Path(data), *Path(data).parents)))
        is_plain = re.fullmatch(r"[\w./-]+", data, re.ASCII) and len(socket) <= SOCKET_PATH_BYTES
        is_usable = (is_plain or Path(data).name == data_link.LINKED) and os.access(there, os.W_OK)
        if data == DEFAULT_DATA or (is_usable and _is_ours(data)):
            return data
    raise UsageError(
        f"Cannot find a usable data directory (tried {', '.join(data_folders())}). Set"
        " XDG_DATA_HOME to a directory that you own."
    )


def _is_ours(data: str) -> bool:
    """Return False if another user owns the directory and could plant programs in it."""
    try:
        status = os.lstat(data)
    except OSError:
        return True
    return data == DEFAULT_DATA or (status.st_uid == os.geteuid() and stat.S_ISDIR(status.st_mode))


def _on_loopback(inventory: Inventory, data: str, fallback: str) -> Inventory:
    linked = ""
    if Path(data).name == data_link.LINKED:
        linked, data = data, data_link.short_path(data, inventory.cluster.name)
    written = subnet = inventory.cluster.subnet
    if not written.is_loopback:
        size = min(max(256, written.num_addresses), 1 << 22)
        seed = crc32(f"{os.geteuid()} {data}/{inventory.cluster.name}".encode())
        # Skip the first block, which contains 127.0.0.1, and the last one.
        first = IPv4Address("127.0.0.0") + size * (1 + seed % ((1 << 24) // size - 2))
        subnet = IPv4Network((first, max(10, written.prefixlen)))
    moved = [
        str(subnet[int(IPv4Address(h.address)) % subnet.num_addresses]) for h in inventory.hosts
    ]
    cluster = replace(
        inventory.cluster,
        subnet=subnet,
        one_user=data != DEFAULT_DATA
        or own_namespaces.is_only_user()
        or bool(missing_capabilities(FOR_USERS)),
        fallback=fallback,
        linked_data=linked,
        written=tuple(host.address for host in inventory.hosts if subnet != written),
    )
    hosts = zip(inventory.hosts, moved, strict=True)
    inventory = replace(
        inventory,
        cluster=cluster,
        hosts=tuple(replace(host, address=new, ssh_address=new, data=data) for host, new in hosts),
    )
    for program in inventory.programs:
        text = " ".join(value for _, value in (*program.lines, *program.environment))
        if reason := remapped_address_error(inventory, text):
            where = f"{inventory.path}: [[programs]] {program.name}"
            raise UsageError(
                f"{where}: {reason} Use a placeholder such as {{address}}, {{all:PORT}} or {{h1}}."
            )
    return inventory
