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
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from zlib import crc32

from faultline_common.reporting.exit_codes import UsageError
from provision import own_namespaces, system_programs
from provision.connect import data_link
from provision.connect.factory import capabilities
from provision.inventory.schema import DEFAULT_DATA, SOCKET_PATH_BYTES, Host, Inventory

#: The marker file in directories that provisioning created. `destroy` leaves unmarked directories
#: alone. For a plain-process cluster, the file contains LOOPBACK.
MARK = ".faultline"
NETNS = "netns"
LOOPBACK = "loopback"
KINDS = {NETNS: "network namespaces", LOOPBACK: "plain processes"}
#: The capabilities needed to create namespaces and to switch users, by bit number.
FOR_NAMESPACES = {12: "NET_ADMIN", 19: "SYS_PTRACE", 21: "SYS_ADMIN"}
FOR_USERS = {0: "CHOWN", 1: "DAC_OVERRIDE", 3: "FOWNER", 5: "KILL", 6: "SETGID", 7: "SETUID"}
#: The hint to show when a feature is unavailable with plain processes.
REMEDY = "Use hosts in network namespaces or over SSH (see docs/reference/platforms.md)."
#: Plain-process clusters each take a block of this network. These prefix lengths bound its size.
LOOPBACK_NETWORK = IPv4Network("127.0.0.0/8")
LARGEST_BLOCK_PREFIX = 10
SMALLEST_BLOCK_PREFIX = 24


@dataclass(frozen=True)
class _Placement:
    """How a local cluster's hosts run."""

    #: NETNS or LOOPBACK.
    kind: str
    #: The data directory, if the cluster already exists as plain processes.
    existing_data: str = ""
    #: Why a new cluster cannot use namespaces, if that is the reason for plain processes.
    fallback: str = ""


def placed(inventory: Inventory) -> Inventory:
    """Resolve the inventory's connection type, addresses and data directory for this machine.

    Raises UsageError if the inventory's settings cannot be used on this machine or conflict with an
    existing cluster.
    """
    if inventory.cluster.connection == "ssh":
        return inventory

    _require_linux_with_glibc(inventory)
    placement = _choose_placement(inventory)
    cluster = replace(inventory.cluster, connection=placement.kind)
    inventory = replace(inventory, cluster=cluster)
    if capabilities(inventory).has_namespace:
        return inventory
    return _as_plain_processes(inventory, placement)


def _as_plain_processes(inventory: Inventory, placement: _Placement) -> Inventory:
    """Return the inventory with the addresses and data directory of a plain-process cluster."""
    is_new_cluster = not placement.existing_data
    if is_new_cluster:
        return _on_loopback(inventory, _new_folder(inventory), placement.fallback)

    inventory = _on_loopback(inventory, placement.existing_data, placement.fallback)
    data_link.create(inventory)  # restores the link to the data if it has gone missing
    return inventory


def _require_linux_with_glibc(inventory: Inventory) -> None:
    if not system_programs.is_linux():
        raise UsageError(f"{inventory.path}: {system_programs.NEEDS_LINUX}")
    if "musl" in (sysconfig.get_config_var("HOST_GNU_TYPE") or ""):
        raise UsageError(
            f"{inventory.path}: Hosts require glibc, but this system uses musl (like Alpine). Use"
            ' a distribution such as Debian, or set connection = "ssh".'
        )


def _choose_placement(inventory: Inventory) -> _Placement:
    """Keep an existing cluster's placement, or choose one for a new cluster."""
    name = inventory.cluster.name
    wanted = inventory.cluster.connection

    if existing := _existing_placement(name):
        if wanted not in ("auto", existing.kind):
            raise UsageError(
                f'{inventory.path} sets connection = "{wanted}", but cluster {name} already uses'
                f' {KINDS[existing.kind]}. Set connection = "auto" to use or destroy the existing'
                " hosts."
            )
        return existing

    if wanted != "auto":
        return _Placement(wanted)
    if problem := namespace_problem():
        return _Placement(LOOPBACK, fallback=problem)
    return _Placement(NETNS)


def namespace_problem() -> str:
    """Return the reason why this user's hosts cannot use network namespaces, or "" if they can."""
    # In rootless mode, an ordinary user appears to be root, but cannot install missing tools.
    is_real_root = os.geteuid() == 0 and not own_namespaces.is_only_user()
    return permission_problem() or system_programs.firewall_error(may_install=is_real_root)


def permission_problem() -> str:
    """Return the reason why this user is not allowed to create namespaces, or "" if they are."""
    is_root = os.geteuid() == 0
    if is_root and (missing := missing_capabilities()):
        return f"This container is missing required capabilities ({', '.join(missing)})."

    error = system_programs.namespace_error()
    if not error:
        return ""

    # If a system setting forbids namespaces, naming the setting helps more than the error does.
    if not is_root and (setting := own_namespaces.forbidding_setting()):
        return setting
    return error


def missing_capabilities(needed: dict[int, str] = FOR_NAMESPACES) -> list[str]:
    """Return the Linux capabilities in `needed` that this process does not have.

    In a container, even root may be missing some capabilities.
    """
    status = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    effective = int(status["CapEff"], 16)
    return [name for bit, name in needed.items() if not effective & (1 << bit)]


def note(inventory: Inventory) -> str:
    """Return a notice for the user if the hosts run as plain processes, or "" otherwise."""
    if capabilities(inventory).has_firewall:
        return ""
    text = f"Hosts are plain processes on {inventory.cluster.subnet}"
    if reason := inventory.cluster.fallback:
        return f"{text}, because namespaces are unavailable. {reason}"
    return f"{text}."


def data_note(inventory: Inventory) -> str:
    """Return a notice if the hosts' data is behind a link or in /var/tmp, or else ""."""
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
    addresses_in_text = re.findall(r"\d+(?:\.\d+){3}", text)
    for host, address in zip(inventory.hosts, inventory.cluster.written, strict=False):
        if address in addresses_in_text:
            return (
                f"{address} is not an address on this machine. Hosts run as plain processes here,"
                f" so {host.name} uses {host.address} instead."
            )
    return ""


def data_folders() -> list[str]:
    """Return candidate data directories for plain-process hosts, in order of preference."""
    if os.geteuid() == 0 and os.access(os.path.dirname(DEFAULT_DATA), os.W_OK):
        return [DEFAULT_DATA]

    user_folder = os.path.realpath(own_namespaces.folder())
    direct = os.path.realpath(f"{user_folder}/hosts")
    behind_link = f"{user_folder}/{data_link.LINKED}"  # in case the direct path is too long or odd
    return [direct, behind_link, _temporary_folder(os.geteuid())]


def default_data_folders_of(user: pwd.struct_passwd) -> list[str]:
    """Return the directories in which an ordinary user's clusters are stored by default."""
    user_folder = own_namespaces.default_folder(Path(user.pw_dir))
    folders = [f"{user_folder}/{name}" for name in ("lib/faultline", "hosts", data_link.LINKED)]
    return [*folders, _temporary_folder(user.pw_uid)]


def _temporary_folder(uid: int) -> str:
    return f"{os.path.realpath('/var/tmp')}/faultline-{uid}"  # noqa: S108


def _existing_placement(name: str) -> _Placement | None:
    """Return how the hosts of the cluster `name` run, or None if it does not exist."""
    for data in data_folders():
        if _is_ours(data) and _has_plain_processes(Path(data, name)):
            return _Placement(LOOPBACK, existing_data=data)

    data = DEFAULT_DATA if os.geteuid() == 0 else f"{own_namespaces.folder()}/lib/faultline"
    if os.path.exists(f"{data}/{name}/{MARK}"):
        return _Placement(NETNS)
    return None


def _has_plain_processes(cluster_folder: Path) -> bool:
    with suppress(OSError):
        if LOOPBACK.encode() in (cluster_folder / MARK).read_bytes():
            return True
    # The marker may be damaged. Only plain processes have a directory of simulated partitions.
    with suppress(OSError):
        return any(b'"cuts"' in path.read_bytes() for path in cluster_folder.glob("*/etc/wc.json"))
    return False


def _new_folder(inventory: Inventory) -> str:
    """Choose the data directory for a new plain-process cluster. Raises UsageError if none fits."""
    for data in data_folders():
        if _is_usable(data, inventory):
            return data

    raise UsageError(
        f"Cannot find a usable data directory (tried {', '.join(data_folders())}). Set"
        " XDG_DATA_HOME to a directory that you own."
    )


def _is_usable(data: str, inventory: Inventory) -> bool:
    """Return True if a new cluster can use `data`, which must be one of `data_folders()`."""
    if data == DEFAULT_DATA:  # `data_folders` has already checked that root can create it
        return True

    # Hosts need a simple path: either the path of a link, or the directory's own path.
    has_simple_path = _is_behind_link(data) or _is_simple_path(data, inventory)
    return has_simple_path and _can_create(data) and _is_ours(data)


def _is_behind_link(data: str) -> bool:
    """Return True if the hosts reach this data directory through a link (see data_link.py)."""
    return Path(data).name == data_link.LINKED


def _is_simple_path(data: str, inventory: Inventory) -> bool:
    """Return True if `data` is safe to embed in config files, and short enough for Unix sockets."""
    if not re.fullmatch(r"[\w./-]+", data, re.ASCII):
        return False

    longest_name = max((host.name for host in inventory.hosts), key=len)
    longest_socket = f"{data}/{inventory.cluster.name}/{longest_name}/run/supervisor.sock"
    return len(longest_socket) <= SOCKET_PATH_BYTES


def _can_create(data: str) -> bool:
    """Return True if we can write to a directory, or to its nearest parent that exists."""
    candidates = (Path(data), *Path(data).parents)
    nearest = next(path for path in candidates if os.path.exists(path))
    return os.access(nearest, os.W_OK)


def _is_ours(data: str) -> bool:
    """Return False if another user owns the directory and could plant programs in it."""
    try:
        status = os.lstat(data)
    except OSError:
        return True

    if data == DEFAULT_DATA:
        return True
    return status.st_uid == os.geteuid() and stat.S_ISDIR(status.st_mode)


def _on_loopback(inventory: Inventory, data: str, fallback: str) -> Inventory:
    """Return the inventory with its hosts on loopback addresses, and their files under `data`.

    `fallback` says why namespaces are unavailable, if they are.
    """
    cluster = inventory.cluster

    # Hosts reach some data directories through a link with a shorter path.
    if _is_behind_link(data):
        linked_data = data
        hosts_data = data_link.short_path(data, cluster.name)
    else:
        linked_data = ""
        hosts_data = data

    # Keep the inventory's addresses if they are already loopback addresses.
    if cluster.subnet.is_loopback:
        subnet = cluster.subnet
        replaced_addresses = []
    else:
        subnet = _loopback_subnet(inventory, hosts_data)
        replaced_addresses = [host.address for host in inventory.hosts]

    cluster = replace(
        cluster,
        subnet=subnet,
        one_user=not _can_switch_users(hosts_data),
        fallback=fallback,
        linked_data=linked_data,
        written=tuple(replaced_addresses),
    )
    hosts = tuple(_moved_host(host, subnet, hosts_data) for host in inventory.hosts)
    inventory = replace(inventory, cluster=cluster, hosts=hosts)

    _require_no_remapped_addresses(inventory)
    return inventory


def _loopback_subnet(inventory: Inventory, data: str) -> IPv4Network:
    """Pick a loopback subnet to replace the inventory's. A cluster always gets the same one.

    We divide 127.0.0.0/8 into equal blocks, and choose one by a hash of the cluster's identity.
    """
    # A subnet that is larger than the largest block shrinks to fit: a /8 becomes a /10.
    subnet_prefix = max(inventory.cluster.subnet.prefixlen, LARGEST_BLOCK_PREFIX)
    # A tiny subnet still takes up a whole block: a /28 gets a /24 to itself.
    block_prefix = min(subnet_prefix, SMALLEST_BLOCK_PREFIX)
    block_size = 2 ** (32 - block_prefix)
    block_count = LOOPBACK_NETWORK.num_addresses // block_size

    # Skip the first block, which contains 127.0.0.1, and the last one.
    usable_blocks = range(1, block_count - 1)
    identity_hash = crc32(f"{os.geteuid()} {data}/{inventory.cluster.name}".encode())
    block = usable_blocks[identity_hash % len(usable_blocks)]

    first_address = LOOPBACK_NETWORK[block * block_size]
    return IPv4Network((first_address, subnet_prefix))


def _moved_host(host: Host, subnet: IPv4Network, data: str) -> Host:
    """Return the host at the same position in another subnet, with another data directory."""
    position = int(IPv4Address(host.address)) % subnet.num_addresses
    address = str(subnet[position])
    return replace(host, address=address, ssh_address=address, data=data)


def _can_switch_users(data: str) -> bool:
    """Return True if plain-process hosts in `data` can run their programs as different users."""
    if data != DEFAULT_DATA or own_namespaces.is_only_user():
        return False
    return not missing_capabilities(FOR_USERS)


def _require_no_remapped_addresses(inventory: Inventory) -> None:
    """Raise UsageError if a program's settings contain an address that its host no longer has."""
    for program in inventory.programs:
        text = " ".join(inventory.settings_of(program))
        if reason := remapped_address_error(inventory, text):
            where = f"{inventory.path}: [[programs]] {program.name}"
            raise UsageError(
                f"{where}: {reason} Use a placeholder such as {{address}}, {{all:PORT}} or {{h1}}."
            )
