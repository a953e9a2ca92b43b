"""Checks of an inventory across several keys, or of files: duplicates, the subnet, key files.

They get the accepted values of the tables. A refused key is missing from them and skipped, as it
was reported already.
"""

from __future__ import annotations

import ipaddress
import os
from pathlib import Path
from typing import Any

from provision.inventory.credentials import read_credentials
from provision.inventory.schema import DEFAULT_DATA, LOCAL
from provision.reporting.exit_codes import UsageError

#: The smallest number of hosts that keeps a majority when one is gone.
WAIT_HOSTS = 3
SOCKET_PATH_BYTES = 100  # the kernel's limit is 107; supervisord needs a few for a temporary name


def check_across(
    tables: dict[str, dict[str, Any]],
    hosts: list[dict[str, Any]],
    base: Path,
    problems: list[str],
) -> None:
    """Add what is wrong to `problems`. Relative paths start from the folder `base`."""
    cluster = tables["cluster"]
    name = cluster.get("name", "")
    if name.endswith("-redis"):
        problems.append(f'[cluster] name = "{name}": must not end in -redis: users are named so')
    _check_workers(name, tables["workers"], problems)
    for key in ("name", "address"):
        _check_unique(hosts, key, problems)
    for host in hosts:
        where = f"[[hosts]] {host.get('name', '?')}:"
        if "address" in host and "subnet" in cluster:
            _check_address(where, host["address"], cluster, problems)
        if cluster.get("connection") in LOCAL and host.get("name") == "switch":
            problems.append(f'{where} name = "switch": reserved for the cluster\'s bridge')
        if host.get("identity_file") and not resolve(host["identity_file"], base).is_file():
            problems.append(f"{where} identity_file = {host['identity_file']!r}: no such file")
        socket = (
            f"{host.get('data', DEFAULT_DATA)}/{name}/{host.get('name', '')}/run/supervisor.sock"
        )
        if len(socket) > SOCKET_PATH_BYTES:
            problems.append(
                f"{where} data: the socket path {socket} has {len(socket)} bytes: allowed are"
                f" {SOCKET_PATH_BYTES}: choose a shorter data folder"
            )
    _check_credentials(tables["job"].get("credentials"), base, problems)
    if cluster.get("connection") == "ssh":
        _check_ssh(cluster, hosts, base, problems)
    if tables["redis"].get("replication") == "raft":
        _check_raft(tables["redis"], hosts, problems)
    if tables["redis"].get("replication") == "wait":
        _check_wait(tables["redis"], hosts, problems)
    # In wait mode the quorum counts the servers that form the one replica.
    on_each_host = tables["redis"].get("replication") in (None, "crdt", "wait")
    replicas = len(hosts) if on_each_host else 1
    quorum = tables["workers"].get("write_quorum") or 1
    if hosts and quorum > replicas:
        problems.append(
            f"[workers] write_quorum = {quorum}: allowed is an integer from 1 to {replicas},"
            " the number of replicas"
        )


def _check_credentials(typed: str | None, base: Path, problems: list[str]) -> None:
    if not typed:
        return
    where, path = f"[job] credentials = {typed!r}:", resolve(typed, base)
    if not path.is_file():
        problems.append(f"{where} no such file")
    elif path.stat().st_mode & 0o077:
        problems.append(f"{where} others may read it: chmod 600 {path}")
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
        reason = (
            "workers run without privileges" if user == "root" else "the cluster makes that user"
        )
        problems.append(
            f'[workers] user = "{user}": {reason}: name another, or leave the key out and the'
            " cluster makes its own"
        )
    minimum, maximum = workers.get("per_host"), workers.get("max_per_host")
    if minimum and maximum and maximum < minimum:
        problems.append(
            f"[workers] max_per_host = {maximum}: allowed is an integer from {minimum}, which is"
            " per_host, to 256"
        )


def _check_raft(redis: dict[str, Any], hosts: list[dict[str, Any]], problems: list[str]) -> None:
    """Check the requirements of a Raft cluster."""
    where = '[redis] replication = "raft":'
    if hosts and len(hosts) % 2 == 0:
        problems.append(
            f"{where} there are {len(hosts)} hosts: allowed is an odd number, as more than half of"
            f" them must answer: {len(hosts)} survive no more failures than {len(hosts) - 1}"
        )
    for key, file in (("raft_server", "Redis server 7.2"), ("raft_module", "RedisRaft's module")):
        if redis.get(key) == "":
            problems.append(
                f'[redis] {key}: missing: with replication = "raft" it is the path on the hosts'
                f" of a {file}, which no Debian package has (docs/replication.md)"
            )
    if redis.get("durability") is not None:
        problems.append(
            f'[redis] durability = "{redis["durability"]}": has no meaning with replication ='
            ' "raft": every write is in the log of most nodes, and on their disks, before it is'
            " acknowledged: leave the key out"
        )


def _check_wait(redis: dict[str, Any], hosts: list[dict[str, Any]], problems: list[str]) -> None:
    """Check the requirements of a primary with replicas and Sentinels."""
    where = '[redis] replication = "wait":'
    if len(hosts) < WAIT_HOSTS or len(hosts) % 2 == 0:
        problems.append(
            f"{where} there are {len(hosts)} hosts: allowed is an odd number from {WAIT_HOSTS} on,"
            " as a majority of the Sentinels chooses the primary, and an even number survives no"
            " more failures than one less"
        )
    durability = redis.get("durability")
    if durability not in (None, "aof"):
        problems.append(
            f'[redis] durability = "{durability}": allowed is "aof" with replication = "wait": a'
            " primary that restarts without all its data would also delete its replicas' data;"
            " leave the key out"
        )
    if redis.get("port") == redis.get("sentinel_port"):
        problems.append(
            f"[redis] sentinel_port = {redis.get('sentinel_port')}: is that of Redis, `port`:"
            " choose another"
        )


def _check_unique(hosts: list[dict[str, Any]], key: str, problems: list[str]) -> None:
    seen: dict[Any, int] = {}
    for number, host in enumerate(hosts, start=1):
        if key not in host:
            continue
        if host[key] in seen:
            problems.append(
                f"[[hosts]] {number}: {key} = {host[key]!r}: already used by host"
                f" {seen[host[key]]}: each host needs its own"
            )
        seen.setdefault(host[key], number)


def _check_address(where: str, address: str, cluster: dict[str, Any], problems: list[str]) -> None:
    subnet: ipaddress.IPv4Network = cluster["subnet"]
    ip = ipaddress.IPv4Address(address)
    reserved = {subnet.network_address: "network", subnet.broadcast_address: "broadcast"}
    if cluster.get("connection") in LOCAL:
        reserved[switch_address(subnet)] = "switch"
    if ip not in subnet:
        problems.append(f'{where} address = "{address}": outside [cluster] subnet {subnet}')
    elif ip in reserved:
        problems.append(f'{where} address = "{address}": is the {reserved[ip]} address of {subnet}')


def _check_ssh(
    cluster: dict[str, Any], hosts: list[dict[str, Any]], base: Path, problems: list[str]
) -> None:
    known_hosts = cluster.get("known_hosts")
    if known_hosts and not resolve(known_hosts, base).is_file():
        problems.append(
            f"[cluster] known_hosts = {known_hosts!r}: no such file: collect and check the hosts'"
            " keys first (ssh-keyscan ADDRESS >> FILE)"
        )
    seen: dict[tuple[Any, ...], Any] = {}
    for host in hosts:
        if "address" not in host:
            continue
        target = host.get("ssh_address") or host["address"]
        key = (target, host.get("port"), host.get("proxy_command"))
        if key in seen:
            problems.append(
                f"[[hosts]] {host.get('name', '?')}: is reached exactly like {seen[key]}:"
                " two hosts of a cluster cannot be one machine"
            )
        seen.setdefault(key, host.get("name", "?"))


def resolve(path: str, base: Path) -> Path:
    """Return a path in the inventory: ~ is the home folder, and relative paths start from
    `base`."""
    return base / os.path.expanduser(path)


def switch_address(subnet: ipaddress.IPv4Network) -> ipaddress.IPv4Address:
    """Return the last usable address of the subnet."""
    return subnet.broadcast_address - 1
