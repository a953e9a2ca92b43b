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
from collections.abc import Iterable, Sequence
from typing import Any

from cgroups import processes
from faultline_common.waiting import attempts
from faultline_common.wording import sentence
from provision.connect.contract import ConnectorError
from provision.connect.local_connectors import NAMESPACES
from provision.inventory.schema import Host, Inventory, switch_address

BRIDGE = "br0"
KILL_SECONDS = 30  # large processes are slow to exit on a busy machine
POLL_SECONDS = 0.02


def create(inventory: Inventory, hosts: Sequence[Host], *, check: bool = False) -> set[str]:
    """Create or repair the namespaces for the hosts and the virtual switch.

    Return the names of the hosts that changed. If `check` is true, only report which hosts would
    change. Raises ConnectorError if the kernel rejects a change.
    """
    switch = inventory.switch_namespace
    address = _with_prefix(inventory, str(switch_address(inventory.cluster.subnet)))
    ports = _links(switch)
    has_bridge = _is_configured(ports, BRIDGE, address)
    changed = {
        host.name for host in hosts if not (has_bridge and _is_attached(inventory, host, ports))
    }
    if check or not changed:
        return changed
    missing = [name for name in (switch, *map(inventory.namespace, hosts)) if not _usable(name)]
    for name in missing:
        (NAMESPACES / name).unlink(missing_ok=True)
    # After each `netns add`, `ip` switches back to its original namespace. A rootless user cannot
    # re-enter the machine's namespace, so run `ip` in a temporary one.
    _batch(None, [f"netns add {name}" for name in missing], "unshare", "--net")
    lines = []
    if not has_bridge:
        if BRIDGE in ports:
            lines.append(f"link del {BRIDGE}")
        lines += [f"link add {BRIDGE} type bridge", *_configure(BRIDGE, address)]
        # A new bridge has no ports, so reattach the other hosts too.
        lines += [f"link set {port} master {BRIDGE}" for port in ports if port.startswith("p-")]
    rebuilt = [host for host in hosts if host.name in changed]
    for host in rebuilt:
        port, namespace = _port_name(host), inventory.namespace(host)
        if port in ports:
            lines.append(f"link del {port}")
        lines.append(f"link add {port} type veth peer name eth0 netns {namespace}")
        lines.append(f"link set {port} master {BRIDGE} up")
    _batch(switch, lines)
    for host in rebuilt:
        _batch(inventory.namespace(host), _configure("eth0", _with_prefix(inventory, host.address)))
    # A rebuilt host has a new MAC address, and its peers would keep sending to the old one.
    for name in filter(_usable, set(of_cluster(inventory.cluster.name)) - set(missing)):
        _batch(name, [f"neigh flush to {host.address}" for host in rebuilt])
    return changed


def remove(inventory: Inventory, hosts: Iterable[Host] | None = None) -> set[str]:
    """Remove the hosts' namespaces and return the names of the removed namespaces.

    Any processes inside them are killed first. If `hosts` is None, remove all of the cluster's
    namespaces, even those that are not in the inventory. The virtual switch is removed along with
    the last host. Raises ConnectorError if a process cannot be killed.
    """
    existing_names = of_cluster(inventory.cluster.name)
    switch = inventory.switch_namespace
    selected = existing_names if hosts is None else map(inventory.namespace, hosts)
    names = [name for name in selected if name in existing_names and name != switch]
    if set(existing_names) <= {*names, switch} and switch in existing_names:
        names.append(switch)
    kill_processes(names)
    ports = _links(switch)
    for name in names:
        # Delete the port explicitly, because the kernel tears namespaces down asynchronously.
        port = f"p-{name.rpartition('-')[2]}"
        if port in ports and switch not in names:
            _batch(switch, [f"link del {port}"])
    _batch(None, [f"netns del {name}" for name in names])
    return set(names)


def of_cluster(cluster: str) -> list[str]:
    """Return the cluster's existing namespaces: one per host, plus the virtual switch."""
    return [name for name in existing() if name.rpartition("-")[0] == f"fl-{cluster}"]


def existing() -> list[str]:
    """Return the names of all faultline namespaces on this machine."""
    return sorted(path.name for path in NAMESPACES.glob("fl-*"))


def pids(names: Iterable[str]) -> list[int]:
    """Return the PIDs of the processes in the given namespaces."""
    inodes = {_inode(f"{NAMESPACES}/{name}") for name in names} - {None}
    return [pid for pid in processes.all_pids() if _inode(f"/proc/{pid}/ns/net") in inodes]


def kill_processes(names: Sequence[str]) -> None:
    """Kill all processes in the namespaces and wait for them to exit.

    Raises ConnectorError if the processes do not exit within KILL_SECONDS.
    """
    for _ in attempts(KILL_SECONDS, POLL_SECONDS):
        if not (remaining := [pid for pid in pids(names) if pid != os.getpid()]):
            return
        for pid in remaining:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    raise ConnectorError(
        f"Could not kill processes {remaining} in {', '.join(names)}. Inspect them with"
        " `ps -o pid,stat,wchan,args`, then try again."
    )


def _port_name(host: Host) -> str:
    """Return the name of the switch port that a host is connected to."""
    return f"p-{host.name}"


def _inode(path: str) -> tuple[int, int] | None:
    try:
        status = os.stat(path)
    except OSError:  # the namespace is gone, or the process has exited or is a zombie
        return None
    return status.st_dev, status.st_ino


def _with_prefix(inventory: Inventory, address: str) -> str:
    return f"{address}/{inventory.cluster.subnet.prefixlen}"


def _links(namespace: str) -> dict[str, dict[str, Any]]:
    """Return a namespace's interfaces by name, or {} if the namespace is missing or broken."""
    if not _usable(namespace):  # lets `--check` work before `ip` is installed
        return {}
    done = subprocess.run(
        ["ip", "-n", namespace, "-j", "addr"], capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        return {}
    return {link["ifname"]: link for link in json.loads(done.stdout or "[]")}


def _configure(device: str, address: str) -> list[str]:
    """Return the `ip` commands that give a namespace its address and bring its interfaces up."""
    return [f"addr add {address} dev {device}", f"link set {device} up", "link set lo up"]


def _is_configured(links: dict[str, dict[str, Any]], device: str, address: str) -> bool:
    """Return True if a namespace's interfaces are as `_configure` leaves them."""
    if not (_is_up(links.get(device)) and _is_up(links.get("lo"))):
        return False
    info = links[device].get("addr_info", [])
    return [f"{a['local']}/{a['prefixlen']}" for a in info if a["family"] == "inet"] == [address]


def _is_attached(inventory: Inventory, host: Host, ports: dict[str, dict[str, Any]]) -> bool:
    port = ports.get(_port_name(host), {})
    if not _is_up(port) or port.get("master") != BRIDGE:
        return False
    links = _links(inventory.namespace(host))
    return _is_configured(links, "eth0", _with_prefix(inventory, host.address))


def _is_up(link: dict[str, Any] | None) -> bool:
    return "UP" in (link or {}).get("flags", [])


def _usable(name: str) -> bool:
    """Return True if the namespace is mounted.

    Checking that its file exists is not enough, because an interrupted `ip netns add` leaves a
    plain file behind.
    """
    return os.path.ismount(NAMESPACES / name)


def _batch(namespace: str | None, lines: list[str], *before: str) -> None:
    """Run several `ip` commands in one process. `before` is an optional command prefix."""
    if not lines:
        return
    options = ["-n", namespace] if namespace else []
    done = subprocess.run(
        [*before, "ip", *options, "-batch", "-"],
        input="\n".join(lines) + "\n",
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode != 0:
        raise ConnectorError(
            f"Could not configure the network: {sentence(done.stderr.strip())} The commands passed"
            f" to `{' '.join(['ip', *options])}` were {lines}. Run `fab doctor` to check what the"
            " kernel supports."
        )
