"""Load and validate `inventory.toml` before any command runs.

Each value is first validated on its own, and then against the other values. All errors are reported
together, so the user can fix them in one pass.
"""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from faultline_common.reporting.exit_codes import UsageError
from provision.inventory import fields
from provision.inventory.fields import nearest, read_table
from provision.inventory.programs import read_programs
from provision.inventory.schema import (
    DEFAULT_DATA,
    DURABILITY,
    LOCAL,
    LOCAL_HOST,
    SOCKET_PATH_BYTES,
    SSH_DEFAULTS,
    SSH_HOST,
    TABLES,
    Host,
    Inventory,
    switch_address,
)
from provision.text_files import parse_toml, read_credentials, read_text
from wc.protocol.host_settings import HostSettings

#: The number of local hosts to create if the inventory does not list any.
DEFAULT_HOSTS = 3
#: The fewest hosts that can lose one and still have a majority.
WAIT_HOSTS = 3

#: The tables that configure faultline's own word count.
WORD_COUNT_TABLES = ("redis", "repair", "workers", "job")
#: A table's valid values by key.
Values = dict[str, Any]


class InventoryError(UsageError):
    """The inventory is invalid. The message has one line per error."""

    kind = "inventory"


def load(path: str | Path) -> Inventory:
    """Load and validate an inventory. Raises InventoryError listing every problem found."""
    path = Path(path)
    try:
        document = parse_toml(read_text(path), str(path))
    except FileNotFoundError:
        raise InventoryError(
            f"{path} does not exist. Choose an inventory with --inventory or FAULTLINE_INVENTORY."
        ) from None
    except OSError as error:
        raise InventoryError(f"Cannot read {path}: {error.strerror}") from None
    except UsageError as error:
        raise InventoryError(str(error)) from None
    problems: list[str] = []
    tables = _read_tables(document, problems)
    hosts = _read_hosts(document, tables["cluster"], problems)
    counting = tables["cluster"].get("counting", True)
    programs = read_programs(document.get("programs", []), hosts, problems, counting=counting)
    if "solution" in document:
        problems += _solution_errors(document)
        tables["cluster"]["counting"] = False
    elif not (counting or document.get("programs")):
        problems.append(
            "[cluster] counting = false leaves nothing to run. Add a [[programs]] table."
        )
    problems += _check_across(tables, hosts, path.parent)
    if problems:
        raise InventoryError("\n".join(f"{path}: {problem}" for problem in problems))
    _apply_computed_defaults(tables, hosts, path.parent)
    members = tuple(Host(**host) for host in hosts)
    return Inventory(path=path, hosts=members, programs=programs, **_settings(tables))


def _solution_errors(document: Values) -> Iterator[str]:
    """Yield an error for each setting that a solution cannot honor."""
    tables = {name: table for name, table in document.items() if isinstance(table, dict)}
    if "lab" not in tables.get("solution", ()):
        yield "[solution] lab is missing. It must be an integer between 1 and 5."
    if tables.get("cluster", {}).get("connection") == "ssh":
        yield '[solution] only runs on this machine. Set connection = "auto" under [cluster].'
    keys = [f"[{name}] {key}" for name in WORD_COUNT_TABLES for key in tables.get(name, ())]
    keys += ["[cluster] counting"] if "counting" in tables.get("cluster", ()) else []
    for key in keys:
        if key not in ("[redis] server", "[workers] per_host", "[workers] user"):
            yield f"{key} does not apply to a solution. Remove it, or remove [solution]."


def _read_tables(document: Values, problems: list[str]) -> dict[str, Values]:
    names = [*TABLES, "ssh", "hosts", "programs"]
    problems.extend(
        f"Unknown table [{key}]. {nearest(key, names)}" for key in document if key not in names
    )
    keys = {name: fields.of_table(table) for name, table in TABLES.items()}
    for attribute, key in fields.declarations(HostSettings).items():
        table, name = key.path.split(".")
        keys[table][name] = fields.of_host_setting(key, getattr(HostSettings, attribute))
    return {
        name: read_table(f"[{name}]", document.get(name, {}), keys[name], problems)
        for name in TABLES
    }


def _read_hosts(document: Values, cluster: Values, problems: list[str]) -> list[Values]:
    connection, hosts = cluster.get("connection"), document.get("hosts")
    if (wanted := cluster.get("hosts")) and (reason := _host_count_error(wanted, cluster, hosts)):
        problems.append(f"[cluster] hosts = {wanted}: {reason}")
        if hosts is None:
            return []
    if hosts is None and connection in LOCAL and "subnet" in cluster:
        numbers = range(1, (wanted or DEFAULT_HOSTS) + 1)
        subnet = cluster["subnet"]
        hosts = [{"name": f"h{number}", "address": str(subnet[number])} for number in numbers]
    if not isinstance(hosts, list) or not hosts:
        problems.append("No hosts are defined. Add at least one [[hosts]] table.")
        return []
    ssh = read_table("[ssh]", document.get("ssh", {}), SSH_DEFAULTS, problems)
    if connection in LOCAL and any(ssh.values()):
        problems.append('[ssh] can only be used with connection = "ssh".')
    defaults = {key: SSH_HOST[key].or_default(value) for key, value in ssh.items()}
    keys = LOCAL_HOST if connection in LOCAL else SSH_HOST | defaults
    values = []
    for number, table in enumerate(hosts, start=1):
        label = table.get("name", number) if isinstance(table, dict) else number
        where = f"[[hosts]] {label}:"
        if isinstance(table, dict):
            for key in sorted(table.keys() & (SSH_HOST.keys() - keys.keys())):
                problems.append(f'{where} {key} can only be used with connection = "ssh".')
                del table[key]
        values.append(read_table(where, table, keys, problems))
    return values


def _host_count_error(wanted: int, cluster: Values, listed: object) -> str:
    """Validate the `[cluster] hosts` count. Return an error message, or "" if it is valid."""
    if cluster.get("connection") == "ssh":
        return "Each SSH host needs its own [[hosts]] table. Remove this setting."
    if listed is not None:
        return "A host count cannot be combined with [[hosts]] tables. Remove one or the other."
    # The network, broadcast and switch addresses are reserved.
    if (subnet := cluster.get("subnet")) and wanted > (room := subnet.num_addresses - 3):
        return f"The subnet {subnet} only has room for {room} hosts. Choose a larger subnet."
    return ""


def _check_across(tables: dict[str, Values], hosts: list[Values], base: Path) -> Iterator[str]:
    """Yield the errors that involve several keys or the file system. Paths are relative to `base`.

    Invalid keys have already been reported and removed, so the checks skip any key that is missing.
    """
    cluster, redis = tables["cluster"], tables["redis"]
    name = cluster.get("name", "")
    if name.endswith("-redis"):
        yield (
            f'[cluster] name cannot end in "-redis", got {name!r}. That suffix is reserved for the'
            " user that runs Redis."
        )
    yield from _check_workers(name, tables["workers"])
    for key in ("name", "address"):
        yield from _check_unique(hosts, key)
    for host in hosts:
        where = f"[[hosts]] {host.get('name', '?')}:"
        if "address" in host and "subnet" in cluster:
            yield from _check_address(where, host["address"], cluster)
        if cluster.get("connection") in LOCAL and host.get("name") == "switch":
            yield f'{where} The name "switch" is reserved for the cluster\'s bridge.'
        if host.get("identity_file") and not _resolve(host["identity_file"], base).is_file():
            yield f"{where} identity_file {host['identity_file']!r} was not found."
        socket = (
            f"{host.get('data', DEFAULT_DATA)}/{name}/{host.get('name', '')}/run/supervisor.sock"
        )
        if len(socket) > SOCKET_PATH_BYTES:
            yield (
                f"{where} The socket path {socket} is {len(socket)} bytes long, but the limit is"
                f" {SOCKET_PATH_BYTES}. Choose a shorter data directory."
            )
    yield from _check_credentials(tables["job"].get("credentials"), base)
    if cluster.get("connection") == "ssh":
        yield from _check_ssh(cluster, hosts, base)
    if redis.get("replication") == "raft":
        yield from _check_raft(redis, hosts)
    if redis.get("replication") == "wait":
        yield from _check_wait(redis, hosts)
    if redis.get("tls") and cluster.get("counting") is False:
        yield (
            "[redis] tls = true would encrypt nothing, because [cluster] counting = false runs only"
            " your programs. Remove the setting, and configure TLS in the programs themselves."
        )
    # In wait mode, the quorum counts the servers that make up the single replica.
    on_each_host = redis.get("replication") in (None, "crdt", "wait")
    replicas = len(hosts) if on_each_host else 1
    quorum = tables["workers"].get("write_quorum") or 1
    if hosts and quorum > replicas:
        yield (
            f"[workers] write_quorum cannot exceed the number of replicas ({replicas}),"
            f" got {quorum}."
        )


def _check_credentials(typed: str | None, base: Path) -> Iterator[str]:
    if not typed:
        return
    where, path = f"[job] credentials = {typed!r}:", _resolve(typed, base)
    if not path.is_file():
        yield f"{where} The file was not found."
    elif path.stat().st_mode & 0o077:
        yield f"{where} Other users can access this file. Run `chmod 600 {path}`."
    else:
        try:
            read_credentials(path)
        except PermissionError:
            pass  # only `fab provision` needs the content
        except UsageError as error:
            yield f"{where} {error}"


def _check_workers(cluster: str, workers: Values) -> Iterator[str]:
    user = workers.get("user", "")
    if user == "root" or user in (f"fl-{cluster}", f"fl-{cluster}-redis"):
        reason = "workers must run unprivileged" if user == "root" else "that name is reserved"
        yield (
            f'[workers] user cannot be "{user}", because {reason}. Choose another user, or remove'
            " the setting to have one created for you."
        )
    minimum, maximum = workers.get("per_host"), workers.get("max_per_host")
    if minimum and maximum and maximum < minimum:
        yield f"[workers] max_per_host must be between per_host ({minimum}) and 256, got {maximum}."


def _check_raft(redis: Values, hosts: list[Values]) -> Iterator[str]:
    """Validate the settings for `replication = "raft"`."""
    if hosts and len(hosts) % 2 == 0:
        yield (
            f'[redis] replication = "raft" requires an odd number of hosts, got {len(hosts)}.'
            f" Raft needs a majority, so a cluster of {len(hosts)} tolerates no more failures than"
            f" a cluster of {len(hosts) - 1}."
        )
    if redis.get("durability"):
        yield (
            f'[redis] durability = "{redis["durability"]}" cannot be used with replication ='
            ' "raft". Raft always waits until a majority of nodes have saved each write to disk.'
            " Remove the setting."
        )


def _check_wait(redis: Values, hosts: list[Values]) -> Iterator[str]:
    """Validate the settings for `replication = "wait"`."""
    if len(hosts) < WAIT_HOSTS or len(hosts) % 2 == 0:
        yield (
            f'[redis] replication = "wait" requires an odd number of hosts (at least {WAIT_HOSTS}),'
            f" got {len(hosts)}. The primary is elected by majority vote, so an even number of"
            " hosts adds no fault tolerance."
        )
    durability = redis.get("durability")
    if durability not in (None, "", "aof"):
        yield (
            f'[redis] durability must be "aof" with replication = "wait", got {durability!r}.'
            " Otherwise, any data that the primary loses in a restart would also be erased from its"
            " replicas. Remove the setting."
        )
    if redis.get("port") == redis.get("sentinel_port"):
        yield f"[redis] sentinel_port and port must differ, but both are {redis.get('port')}."


def _check_unique(hosts: list[Values], key: str) -> Iterator[str]:
    values = [host.get(key) for host in hosts]
    for number, value in enumerate(values, start=1):
        first = values.index(value) + 1
        if value is not None and first < number:
            yield (
                f"[[hosts]] {number}: The {key} {value!r} is already used by host {first}. Each"
                f" host needs a unique {key}."
            )


def _check_address(where: str, address: str, cluster: Values) -> Iterator[str]:
    subnet: ipaddress.IPv4Network = cluster["subnet"]
    ip = ipaddress.IPv4Address(address)
    reserved = {subnet.network_address: "network", subnet.broadcast_address: "broadcast"}
    if cluster.get("connection") in LOCAL:
        reserved[switch_address(subnet)] = "switch"
    if ip not in subnet:
        yield f"{where} The address {address} is outside the cluster's subnet, {subnet}."
    elif ip in reserved:
        yield f"{where} {address} is reserved as the {reserved[ip]} address of {subnet}."


def _check_ssh(cluster: Values, hosts: list[Values], base: Path) -> Iterator[str]:
    known_hosts = cluster.get("known_hosts")
    if known_hosts and not _resolve(known_hosts, base).is_file():
        yield (
            f"[cluster] known_hosts file {str(known_hosts)!r} was not found. Collect the host keys"
            " with `ssh-keyscan ADDRESS >> FILE`, and verify their fingerprints."
        )
    seen: dict[tuple[Any, ...], Any] = {}
    for host in hosts:
        if "address" not in host:
            continue
        target = host.get("ssh_address") or host["address"]
        key = (target, host.get("port"), host.get("proxy_command"))
        if key in seen:
            yield (
                f"[[hosts]] {host.get('name', '?')} has the same SSH address and port as"
                f" {seen[key]}. Each host must be a separate machine."
            )
        seen.setdefault(key, host.get("name", "?"))


def _apply_computed_defaults(tables: dict[str, Values], hosts: list[Values], base: Path) -> None:
    """Fill in the defaults that depend on other settings, and resolve paths against `base`."""
    cluster, job, runs = tables["cluster"], tables["job"], tables["runs"]
    redis, workers = tables["redis"], tables["workers"]
    redis["durability"] = redis["durability"] or DURABILITY.get(redis["replication"], "checkpoint")
    majority = len(hosts) // 2 + 1 if redis["replication"] == "wait" else 1
    workers["write_quorum"] = workers["write_quorum"] or majority
    workers["max_per_host"] = workers["max_per_host"] or workers["per_host"]
    if cluster["known_hosts"]:
        cluster["known_hosts"] = _resolve(cluster["known_hosts"], base)
    if job["shared_files"] is None:
        job["shared_files"] = cluster["connection"] in LOCAL
    if job["credentials"]:
        job["credentials"] = str(_resolve(job["credentials"], base))
    for host in hosts:
        host["ssh_address"] = host.get("ssh_address") or host["address"]
        if host.get("identity_file"):
            host["identity_file"] = str(_resolve(host["identity_file"], base))
    # Unlike other paths, this one is relative to the current directory.
    runs["folder"] = _resolve(runs["folder"], Path())


def _settings(tables: dict[str, Values]) -> Values:
    """Return the attributes of an Inventory that hold its validated tables."""
    for_hosts = {}
    for attribute, key in fields.declarations(HostSettings).items():
        table, name = key.path.split(".")
        for_hosts[attribute] = tables[table][name]
    settings = {"host_settings": HostSettings(**for_hosts)}
    for name, table in TABLES.items():
        keys = table.__annotations__.keys() & tables[name].keys()
        settings[name] = table(**{key: tables[name][key] for key in keys})
    return settings


def _resolve(path: str | Path, base: Path) -> Path:
    """Resolve an inventory path against `base`, expanding ~ to the home directory."""
    return base / os.path.expanduser(path)
