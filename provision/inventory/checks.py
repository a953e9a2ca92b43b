"""Inventory checks that involve several keys or the file system.

These run after each value has been validated on its own. Invalid keys have already been reported
and removed, so the checks skip any key that is missing.
"""

from __future__ import annotations

import ipaddress
import os
from pathlib import Path
from typing import Any

from provision.inventory.credentials import read_credentials
from provision.inventory.schema import DEFAULT_DATA, LOCAL
from provision.reporting.exit_codes import UsageError

#: The fewest hosts that can lose one and still have a majority.
WAIT_HOSTS = 3
SOCKET_PATH_BYTES = 100  # the kernel's limit is 107; supervisord needs a few for a temporary name


def check_across(
    tables: dict[str, dict[str, Any]],
    hosts: list[dict[str, Any]],
    base: Path,
    problems: list[str],
) -> None:
    """Run all cross-field checks and append errors to `problems`. Paths are relative to `base`."""
    cluster = tables["cluster"]
    name = cluster.get("name", "")
    if name.endswith("-redis"):
        problems.append(
            f'[cluster] name cannot end in "-redis", got {name!r}. That suffix is reserved for the'
            " user that runs Redis."
        )
    _check_workers(name, tables["workers"], problems)
    for key in ("name", "address"):
        _check_unique(hosts, key, problems)
    for host in hosts:
        where = f"[[hosts]] {host.get('name', '?')}:"
        if "address" in host and "subnet" in cluster:
            _check_address(where, host["address"], cluster, problems)
        if cluster.get("connection") in LOCAL and host.get("name") == "switch":
            problems.append(f'{where} The name "switch" is reserved for the cluster\'s bridge.')
        if host.get("identity_file") and not resolve(host["identity_file"], base).is_file():
            problems.append(f"{where} identity_file {host['identity_file']!r} was not found.")
        socket = (
            f"{host.get('data', DEFAULT_DATA)}/{name}/{host.get('name', '')}/run/supervisor.sock"
        )
        if len(socket) > SOCKET_PATH_BYTES:
            problems.append(
                f"{where} The socket path {socket} is {len(socket)} bytes long, but the limit is"
                f" {SOCKET_PATH_BYTES}. Choose a shorter data directory."
            )
    _check_credentials(tables["job"].get("credentials"), base, problems)
    if cluster.get("connection") == "ssh":
        _check_ssh(cluster, hosts, base, problems)
    if tables["redis"].get("replication") == "raft":
        _check_raft(tables["redis"], hosts, problems)
    if tables["redis"].get("replication") == "wait":
        _check_wait(tables["redis"], hosts, problems)
    if tables["redis"].get("tls"):
        _check_tls(cluster, problems)
    # In wait mode, the quorum counts the servers that make up the single replica.
    on_each_host = tables["redis"].get("replication") in (None, "crdt", "wait")
    replicas = len(hosts) if on_each_host else 1
    quorum = tables["workers"].get("write_quorum") or 1
    if hosts and quorum > replicas:
        problems.append(
            f"[workers] write_quorum cannot exceed the number of replicas ({replicas}),"
            f" got {quorum}."
        )


def _check_credentials(typed: str | None, base: Path, problems: list[str]) -> None:
    if not typed:
        return
    where, path = f"[job] credentials = {typed!r}:", resolve(typed, base)
    if not path.is_file():
        problems.append(f"{where} The file was not found.")
    elif path.stat().st_mode & 0o077:
        problems.append(f"{where} Other users can access this file. Run `chmod 600 {path}`.")
    else:
        try:
            read_credentials(path)
        except PermissionError:
            pass  # only `fab provision` needs the content
        except UsageError as error:
            problems.append(f"{where} {error}")


def _check_workers(cluster: str, workers: dict[str, Any], problems: list[str]) -> None:
    user = workers.get("user", "")
    if user == "root" or user in (f"fl-{cluster}", f"fl-{cluster}-redis"):
        reason = "workers must run unprivileged" if user == "root" else "that name is reserved"
        problems.append(
            f'[workers] user cannot be "{user}", because {reason}. Choose another user, or remove'
            " the setting to have one created for you."
        )
    minimum, maximum = workers.get("per_host"), workers.get("max_per_host")
    if minimum and maximum and maximum < minimum:
        problems.append(
            f"[workers] max_per_host must be between per_host ({minimum}) and 256, got {maximum}."
        )


def _check_raft(redis: dict[str, Any], hosts: list[dict[str, Any]], problems: list[str]) -> None:
    """Validate the settings for `replication = "raft"`."""
    if hosts and len(hosts) % 2 == 0:
        problems.append(
            f'[redis] replication = "raft" requires an odd number of hosts, got {len(hosts)}.'
            f" Raft needs a majority, so a cluster of {len(hosts)} tolerates no more failures than"
            f" a cluster of {len(hosts) - 1}."
        )
    for key, file in (("raft_server", "Redis 7.2 server"), ("raft_module", "RedisRaft module")):
        if redis.get(key) == "":
            problems.append(
                f'[redis] {key} is required with replication = "raft". Set it to the path of the'
                f" {file} on the hosts. There is no Debian package for it"
                " (see docs/replication.md)."
            )
    if redis.get("durability") is not None:
        problems.append(
            f'[redis] durability = "{redis["durability"]}" cannot be used with replication ='
            ' "raft". Raft always waits until a majority of nodes have saved each write to disk.'
            " Remove the setting."
        )


def _check_wait(redis: dict[str, Any], hosts: list[dict[str, Any]], problems: list[str]) -> None:
    """Validate the settings for `replication = "wait"`."""
    if len(hosts) < WAIT_HOSTS or len(hosts) % 2 == 0:
        problems.append(
            f'[redis] replication = "wait" requires an odd number of hosts (at least {WAIT_HOSTS}),'
            f" got {len(hosts)}. The primary is elected by majority vote, so an even number of"
            " hosts adds no fault tolerance."
        )
    durability = redis.get("durability")
    if durability not in (None, "aof"):
        problems.append(
            f'[redis] durability must be "aof" with replication = "wait", got {durability!r}.'
            " Otherwise, any data that the primary loses in a restart would also be erased from its"
            " replicas. Remove the setting."
        )
    if redis.get("port") == redis.get("sentinel_port"):
        problems.append(
            f"[redis] sentinel_port and port must differ, but both are {redis.get('port')}."
        )


def _check_tls(cluster: dict[str, Any], problems: list[str]) -> None:
    if cluster.get("counting") is False:
        problems.append(
            "[redis] tls = true would encrypt nothing, because [cluster] counting = false runs only"
            " your programs. Remove the setting, and configure TLS in the programs themselves."
        )


def _check_unique(hosts: list[dict[str, Any]], key: str, problems: list[str]) -> None:
    seen: dict[Any, int] = {}
    for number, host in enumerate(hosts, start=1):
        if key not in host:
            continue
        if host[key] in seen:
            problems.append(
                f"[[hosts]] {number}: The {key} {host[key]!r} is already used by host"
                f" {seen[host[key]]}. Each host needs a unique {key}."
            )
        seen.setdefault(host[key], number)


def _check_address(where: str, address: str, cluster: dict[str, Any], problems: list[str]) -> None:
    subnet: ipaddress.IPv4Network = cluster["subnet"]
    ip = ipaddress.IPv4Address(address)
    reserved = {subnet.network_address: "network", subnet.broadcast_address: "broadcast"}
    if cluster.get("connection") in LOCAL:
        reserved[switch_address(subnet)] = "switch"
    if ip not in subnet:
        problems.append(f"{where} The address {address} is outside the cluster's subnet, {subnet}.")
    elif ip in reserved:
        problems.append(f"{where} {address} is reserved as the {reserved[ip]} address of {subnet}.")


def _check_ssh(
    cluster: dict[str, Any], hosts: list[dict[str, Any]], base: Path, problems: list[str]
) -> None:
    known_hosts = cluster.get("known_hosts")
    if known_hosts and not resolve(known_hosts, base).is_file():
        problems.append(
            f"[cluster] known_hosts file {known_hosts!r} was not found. Collect the host keys with"
            " `ssh-keyscan ADDRESS >> FILE`, and verify their fingerprints."
        )
    seen: dict[tuple[Any, ...], Any] = {}
    for host in hosts:
        if "address" not in host:
            continue
        target = host.get("ssh_address") or host["address"]
        key = (target, host.get("port"), host.get("proxy_command"))
        if key in seen:
            problems.append(
                f"[[hosts]] {host.get('name', '?')} has the same SSH address and port as"
                f" {seen[key]}. Each host must be a separate machine."
            )
        seen.setdefault(key, host.get("name", "?"))


def resolve(path: str, base: Path) -> Path:
    """Resolve an inventory path against `base`, expanding ~ to the home directory."""
    return base / os.path.expanduser(path)


def switch_address(subnet: ipaddress.IPv4Network) -> ipaddress.IPv4Address:
    """Return the last usable address of the subnet."""
    return subnet.broadcast_address - 1
