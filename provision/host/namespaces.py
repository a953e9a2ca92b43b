"""Create and remove the network namespaces that act as local hosts.

Each namespace is named fl-<cluster>-<host> and has an eth0 interface, connected to a bridge by a
veth pair. The bridge lives in a separate namespace, the switch, so the machine's own interfaces,
routes and firewall are never touched. Partly configured namespaces are repaired, and working ones
are left alone.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from cgroups import processes
from faultline_common.waiting import attempts
from faultline_common.wording import sentence
from provision.connect.contract import ConnectorError, namespace_exists
from provision.connect.local_connectors import NAMESPACES, nsenter
from provision.inventory.schema import Host, Inventory, switch_address

BRIDGE = "br0"
#: A host's port on the switch is named after the host, with this prefix.
PORT_PREFIX = "p-"
KILL_SECONDS = 30  # large processes are slow to exit on a busy machine
POLL_SECONDS = 0.02


@dataclass(frozen=True)
class Interface:
    """A network interface. `addresses` has its IPv4 addresses, such as "198.18.0.1/24"."""

    is_up: bool
    bridge: str | None
    addresses: list[str]

    @classmethod
    def decode(cls, link: dict[str, Any]) -> Interface:
        """Decode an entry in the output of `ip -j addr`."""
        ipv4 = [entry for entry in link.get("addr_info", []) if entry.get("family") == "inet"]
        return cls(
            is_up="UP" in link.get("flags", []),
            bridge=link.get("master"),
            addresses=[f"{entry['local']}/{entry['prefixlen']}" for entry in ipv4],
        )


def create(inventory: Inventory, hosts: Sequence[Host], *, check: bool = False) -> set[str]:
    """Create or repair the namespaces for the hosts and the virtual switch.

    Return the names of the hosts that changed. If `check` is true, only report which hosts would
    change. Raises ConnectorError if the kernel rejects a change.
    """
    switch_interfaces = _interfaces(inventory.switch_namespace)
    if _has_bridge(inventory, switch_interfaces):
        detached = [host for host in hosts if not _is_attached(inventory, host, switch_interfaces)]
    else:
        detached = list(hosts)

    if detached and not check:
        needed = [inventory.switch_namespace, *map(inventory.namespace, hosts)]
        missing = [name for name in needed if not namespace_exists(NAMESPACES / name)]
        _remove_stale_files(inventory.cluster.name)
        _add_namespaces(missing)
        _attach(inventory, detached, switch_interfaces)
        # A reattached host has a new MAC address, and its peers would keep using the old one.
        _flush_neighbor_caches(inventory, detached, new_namespaces=missing)

    return {host.name for host in detached}


def _remove_stale_files(cluster: str) -> None:
    """Remove the cluster's files in /run/netns whose namespaces no longer exist."""
    for path in NAMESPACES.glob("fl-*"):
        if cluster_of(path.name) == cluster and not namespace_exists(path):
            path.unlink(missing_ok=True)


def _add_namespaces(names: Sequence[str]) -> None:
    # After each `netns add`, `ip` switches back to its original namespace. A rootless user cannot
    # re-enter the machine's namespace, so run `ip` in a temporary one.
    _run_ip([f"netns add {name}" for name in names], prefix=("unshare", "--net"))


def _attach(
    inventory: Inventory, hosts: Sequence[Host], switch_interfaces: dict[str, Interface]
) -> None:
    """Connect each host to the switch with a new veth pair, and give the host its address."""
    commands = []
    if not _has_bridge(inventory, switch_interfaces):
        commands += _new_bridge_commands(inventory, switch_interfaces)

    for host in hosts:
        port = _port_name(host.name)
        if port in switch_interfaces:
            commands.append(f"link del {port}")
        namespace = inventory.namespace(host)
        commands.append(f"link add {port} type veth peer name eth0 netns {namespace}")
        commands.append(f"link set {port} master {BRIDGE} up")
    _run_ip(commands, namespace=inventory.switch_namespace)

    for host in hosts:
        address = _with_prefix(inventory, host.address)
        _run_ip(_configure("eth0", address), namespace=inventory.namespace(host))


def _new_bridge_commands(inventory: Inventory, switch_interfaces: Collection[str]) -> list[str]:
    """Return the `ip` commands that create the switch's bridge, or replace a broken one."""
    commands = []
    if BRIDGE in switch_interfaces:
        commands.append(f"link del {BRIDGE}")
    commands.append(f"link add {BRIDGE} type bridge")
    commands += _configure(BRIDGE, _bridge_address(inventory))

    # A new bridge has no ports, so attach the port of each existing host.
    ports = [name for name in switch_interfaces if name.startswith(PORT_PREFIX)]
    commands += [f"link set {port} master {BRIDGE}" for port in ports]
    return commands


def _flush_neighbor_caches(
    inventory: Inventory, hosts: Sequence[Host], new_namespaces: Collection[str]
) -> None:
    """Make the peers of reattached hosts look up their MAC addresses, which have changed."""
    commands = [f"neigh flush to {host.address}" for host in hosts]
    for name in of_cluster(inventory.cluster.name):
        if name not in new_namespaces:
            _run_ip(commands, namespace=name)


def remove(inventory: Inventory, hosts: Iterable[Host] | None = None) -> set[str]:
    """Remove the hosts' namespaces and return the names of the removed namespaces.

    Any processes inside them are killed first. If `hosts` is None, remove all of the cluster's
    namespaces, even those that are not in the inventory. The virtual switch is removed along with
    the last host. Raises ConnectorError if a process cannot be killed.
    """
    _remove_stale_files(inventory.cluster.name)
    names = _namespaces_to_remove(inventory, hosts)
    kill_processes(names)

    switch = inventory.switch_namespace
    if switch not in names:
        # Delete the ports explicitly, because the kernel tears namespaces down asynchronously.
        switch_interfaces = _interfaces(switch)
        for name in names:
            _, _, host_name = name.rpartition("-")
            port = _port_name(host_name)
            if port in switch_interfaces:
                _run_ip([f"link del {port}"], namespace=switch)

    _run_ip([f"netns del {name}" for name in names])
    return set(names)


def _namespaces_to_remove(inventory: Inventory, hosts: Iterable[Host] | None) -> list[str]:
    """Return the existing namespaces of `hosts`, or of all hosts if `hosts` is None.

    The switch's namespace is added at the end if no host would remain.
    """
    switch = inventory.switch_namespace
    all_namespaces = of_cluster(inventory.cluster.name)
    host_namespaces = [name for name in all_namespaces if name != switch]

    if hosts is None:
        selected = host_namespaces
    else:
        selected = [name for name in map(inventory.namespace, hosts) if name in host_namespaces]

    removes_all_hosts = set(selected) == set(host_namespaces)
    if removes_all_hosts and switch in all_namespaces:
        return [*selected, switch]
    return selected


def of_cluster(cluster: str) -> list[str]:
    """Return the cluster's existing namespaces: one per host, plus the virtual switch."""
    return [name for name in existing() if cluster_of(name) == cluster]


def cluster_of(namespace: str) -> str:
    """Return the cluster's part of a namespace's name, which is fl-<cluster>-<host>."""
    cluster, _, _host = namespace.removeprefix("fl-").rpartition("-")
    return cluster


def existing() -> list[str]:
    """Return the names of all faultline namespaces on this machine."""
    return sorted(path.name for path in NAMESPACES.glob("fl-*") if namespace_exists(path))


def pids(names: Iterable[str]) -> list[int]:
    """Return the PIDs of the processes in the given namespaces."""
    inodes = {_inode(f"{NAMESPACES}/{name}") for name in names} - {None}
    return [pid for pid in processes.all_pids() if _inode(f"/proc/{pid}/ns/net") in inodes]


def contains_this_process(name: str) -> bool:
    """Return True if the namespace exists and this process is in it."""
    inode = _inode(f"{NAMESPACES}/{name}")
    return inode is not None and inode == _inode("/proc/self/ns/net")


def kill_processes(names: Sequence[str]) -> None:
    """Kill all processes in the namespaces and wait for them to exit.

    Raises ConnectorError if the processes do not exit within KILL_SECONDS.
    """
    for _ in attempts(KILL_SECONDS, POLL_SECONDS):
        remaining = [pid for pid in pids(names) if pid != os.getpid()]
        if not remaining:
            return

        for pid in remaining:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    raise ConnectorError(
        f"Could not kill processes {remaining} in {', '.join(names)}. Inspect them with"
        " `ps -o pid,stat,wchan,args`, then try again."
    )


def _port_name(host_name: str) -> str:
    """Return the name of the switch port that a host is connected to."""
    return f"{PORT_PREFIX}{host_name}"


def _inode(path: str) -> tuple[int, int] | None:
    try:
        status = os.stat(path)
    except OSError:  # the namespace is gone, or the process has exited or is a zombie
        return None
    return status.st_dev, status.st_ino


def _with_prefix(inventory: Inventory, address: str) -> str:
    return f"{address}/{inventory.cluster.subnet.prefixlen}"


def _bridge_address(inventory: Inventory) -> str:
    return _with_prefix(inventory, str(switch_address(inventory.cluster.subnet)))


def _interfaces(namespace: str) -> dict[str, Interface]:
    """Return a namespace's interfaces by name, or {} if the namespace is missing or broken."""
    # Check this without running `ip`, which may not be installed yet during a dry run.
    if not namespace_exists(NAMESPACES / namespace):
        return {}

    result = subprocess.run(
        [*_ip_in(namespace), "-j", "addr"], capture_output=True, text=True, check=False
    )
    if result.returncode != 0 or not result.stdout:
        return {}
    return {link["ifname"]: Interface.decode(link) for link in json.loads(result.stdout)}


def _configure(device: str, address: str) -> list[str]:
    """Return the `ip` commands that give a namespace its address and bring its interfaces up."""
    return [f"addr add {address} dev {device}", f"link set {device} up", "link set lo up"]


def _is_configured(interfaces: dict[str, Interface], device: str, address: str) -> bool:
    """Return True if a namespace's interfaces are as `_configure` leaves them."""
    for name in (device, "lo"):
        if name not in interfaces or not interfaces[name].is_up:
            return False
    return interfaces[device].addresses == [address]


def _has_bridge(inventory: Inventory, switch_interfaces: dict[str, Interface]) -> bool:
    return _is_configured(switch_interfaces, BRIDGE, _bridge_address(inventory))


def _is_attached(inventory: Inventory, host: Host, switch_interfaces: dict[str, Interface]) -> bool:
    """Return True if both ends of the link between a host and the bridge are working."""
    port = switch_interfaces.get(_port_name(host.name))
    if port is None:
        return False
    if not port.is_up or port.bridge != BRIDGE:
        return False

    host_interfaces = _interfaces(inventory.namespace(host))
    return _is_configured(host_interfaces, "eth0", _with_prefix(inventory, host.address))


def _ip_in(namespace: str) -> list[str]:
    """Return the command that runs `ip` in a namespace."""
    return [*nsenter(NAMESPACES / namespace), "ip"]


def _run_ip(commands: list[str], *, namespace: str = "", prefix: Sequence[str] = ()) -> None:
    """Run several `ip` commands in one process. `prefix` is a command that starts that process.

    Raises ConnectorError if any of them fails.
    """
    if not commands:
        return

    ip = _ip_in(namespace) if namespace else ["ip"]
    result = subprocess.run(
        [*prefix, *ip, "-batch", "-"],
        input="\n".join(commands) + "\n",
        capture_output=True,
        text=True,
        check=False,
    )
    if result.returncode != 0:
        raise ConnectorError(
            f"Could not configure the network: {sentence(result.stderr.strip())} The commands"
            f" passed to `{' '.join(ip)}` were {commands}. Run `fab doctor` to check what the"
            " kernel supports."
        )
