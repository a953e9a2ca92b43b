"""Load and validate `inventory.toml` before any command runs.

Each value is first validated on its own, and then against the other values. All errors are reported
together, so the user can fix them in one pass.
"""

from __future__ import annotations

import ipaddress
import os
import re
import shlex
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from faultline_common.reporting.exit_codes import UsageError
from provision.files.text_files import TomlValue, parse_toml, read_credentials, read_text
from provision.inventory import fields
from provision.inventory.command_lines import shell_problem
from provision.inventory.fault_tables import read_faults
from provision.inventory.fields import Field, nearest, place_in_array, read_table
from provision.inventory.programs import VALUES, UserProgram, read_programs
from provision.inventory.schema import (
    DEFAULT_DATA,
    DURABILITY,
    LOCAL,
    LOCAL_HOST,
    SOCKET_PATH_BYTES,
    SSH_DEFAULTS,
    SSH_HOST,
    TABLES,
    VARS,
    Host,
    Inventory,
    switch_address,
)
from wc.protocol.host_settings import HostSettings

#: The number of local hosts to create if the inventory does not list any.
DEFAULT_HOSTS = 3
#: The fewest hosts that can lose one and still have a majority.
WAIT_HOSTS = 3

#: The tables that configure faultline's own word count.
WORD_COUNT_TABLES = ("redis", "repair", "workers", "job")
#: The keys of those tables that also apply to a solution.
SOLUTION_KEYS = ("[redis] server", "[workers] per_host", "[workers] user")
#: The number of addresses in a subnet that hosts cannot have: network, broadcast and switch.
RESERVED_ADDRESSES = 3

#: A table's values by key, on their way into its class. Invalid values have been left out.
Values = dict[str, Any]


class _SshEndpoint(NamedTuple):
    """The settings that decide which machine an SSH connection reaches."""

    address: str
    port: int | None
    proxy_command: str | None


class InventoryError(UsageError):
    """The inventory is invalid. The message has one line per error."""

    kind = "inventory"


def reject_shell_syntax(inventory: Inventory) -> None:
    """Raise InventoryError if a command line has a variable, or a shell would read it differently.

    `load` does not check this, so that a running cluster can still be healed or destroyed.
    """
    tables = [(f"[[programs]] {program.name}", program.lines) for program in inventory.programs]
    for fault in inventory.faults:
        tables.append((f"[[faults]] {fault.name}", list(fault.lines.items())))

    problems = list(_variables_in_commands(inventory))
    for table, lines in tables:
        for key, line in lines:
            if problem := shell_problem(key, line):
                problems.append(f"{inventory.path}: {table}: {problem}")
    if problems:
        raise InventoryError("\n".join(dict.fromkeys(problems)))


def _variables_in_commands(inventory: Inventory) -> Iterator[str]:
    variables = {name for host in inventory.hosts for name in inventory.variables_of(host)}
    variables.difference_update(VALUES, (host.name for host in inventory.hosts))
    for program in inventory.programs:
        in_braces = re.findall(r"(?<!\$)\{ *(\w+) *\}", " ".join(inventory.settings_of(program)))
        for name in sorted(variables.intersection(in_braces)):
            yield (
                f"{inventory.path}: [[programs]] {program.name}: The variable {name} only works in"
                " a template. Move the setting to a template of a script or a configuration file."
            )


#: The inventory that was loaded last, by its path, its text and the home directory.
_validated: dict[tuple[Path, str, str], Inventory] = {}


def load(path: str | Path) -> Inventory:
    """Load and validate an inventory. Raises InventoryError listing every problem found."""
    path = Path(path)
    text = _read_text(path)

    # Every command of a `Cluster` gets here, and validating can take longer than a fault.
    key = (path, text, os.path.expanduser("~"))
    if inventory := _validated.get(key):
        return inventory

    inventory = _parse(path, text)
    if not _names_other_files(inventory):
        _validated.clear()
        _validated[key] = inventory
    return inventory


def _names_other_files(inventory: Inventory) -> bool:
    """Return True if the inventory could become invalid without being edited."""
    keys = [host.identity_file for host in inventory.hosts]
    return any([inventory.cluster.known_hosts, inventory.job.credentials, *keys])


def _parse(path: Path, text: str) -> Inventory:
    try:
        document = parse_toml(text, str(path))
    except UsageError as error:
        raise InventoryError(str(error)) from None

    problems: list[str] = []
    tables = _read_tables(document, problems)
    hosts = _read_hosts(document, tables["cluster"], problems)
    programs = _read_programs(document, tables["cluster"], hosts, problems)
    host_names = [host["name"] for host in hosts if "name" in host]
    faults = read_faults(document.get("faults", []), programs, host_names, problems)
    if "solution" in document:
        problems += _solution_errors(document)
        tables["cluster"]["counting"] = False  # the solution replaces the word count
    variables = read_table("Table", {"vars": document.get("vars", {})}, {"vars": VARS}, problems)
    problems += _check_across(tables, hosts, path.parent)
    if problems:
        raise InventoryError("\n".join(f"{path}: {problem}" for problem in problems))

    _apply_computed_defaults(tables, hosts)
    _resolve_paths(tables, hosts, path.parent)
    members = tuple(Host(**host) for host in hosts)
    settings = _settings(tables) | variables
    return Inventory(path=path, hosts=members, programs=programs, faults=faults, **settings)


def _read_text(path: Path) -> str:
    try:
        return read_text(path)
    except FileNotFoundError:
        raise InventoryError(
            f"{path} does not exist. Choose an inventory with --inventory or FAULTLINE_INVENTORY."
        ) from None
    except OSError as error:
        raise InventoryError(f"Cannot read {path}: {error.strerror}") from None
    except UsageError as error:
        raise InventoryError(str(error)) from None


def _read_tables(document: Mapping[str, TomlValue], problems: list[str]) -> dict[str, Values]:
    """Return the valid values of each table in TABLES. Append errors to `problems`."""
    valid_names = [*TABLES, "ssh", "hosts", "programs", "faults", "vars"]
    for name in document:
        if name not in valid_names:
            problems.append(f"Unknown table [{name}]. {nearest(name, valid_names)}")

    tables = {}
    for name, table_fields in _fields_by_table().items():
        tables[name] = read_table(f"[{name}]", document.get(name, {}), table_fields, problems)
    return tables


def _fields_by_table() -> dict[str, dict[str, Field]]:
    """Return the fields of each table, including those that HostSettings declares."""
    fields_by_table = {name: dict(fields.of_table(table)) for name, table in TABLES.items()}
    for attribute, key in fields.declarations(HostSettings).items():
        table, name = key.path.split(".")
        default = getattr(HostSettings, attribute)
        fields_by_table[table][name] = fields.of_host_setting(key, default)
    return fields_by_table


def _read_hosts(
    document: Mapping[str, TomlValue], cluster: Values, problems: list[str]
) -> list[Values]:
    """Return the valid settings of each host. Append errors to `problems`.

    The hosts come from [[hosts]] tables, or from a count such as `[cluster] hosts = 3`.
    """
    has_host_tables = "hosts" in document
    if reason := _host_count_error(cluster, has_host_tables=has_host_tables):
        problems.append(f"[cluster] hosts = {cluster['hosts']}: {reason}")
        if not has_host_tables:  # the invalid count was the only source of hosts
            return []

    host_tables = document["hosts"] if has_host_tables else _numbered_hosts(cluster)
    if not isinstance(host_tables, list) or not host_tables:
        problems.append("No hosts are defined. Add at least one [[hosts]] table.")
        return []

    host_fields = _host_fields(document.get("ssh", {}), cluster, problems)
    hosts = []
    for number, table in enumerate(host_tables, start=1):
        if cluster.get("connection") in LOCAL and "subnet" in cluster:
            address = str(cluster["subnet"].network_address + number)
            host_fields = {**host_fields, "address": fields.address().or_default(address)}
        hosts.append(_read_host(table, number, host_fields, problems))
    return hosts


def _host_count_error(cluster: Values, *, has_host_tables: bool) -> str:
    """Validate the `[cluster] hosts` count. Return an error message, or "" if it is valid."""
    if not cluster.get("hosts"):
        return ""
    if cluster.get("connection") == "ssh":
        return "Each SSH host needs its own [[hosts]] table. Remove this setting."
    if has_host_tables:
        return "A host count cannot be combined with [[hosts]] tables. Remove one or the other."

    if subnet := cluster.get("subnet"):
        room = subnet.num_addresses - RESERVED_ADDRESSES
        if cluster["hosts"] > room:
            return f"The subnet {subnet} only has room for {room} hosts. Choose a larger subnet."
    return ""


def _numbered_hosts(cluster: Values) -> list[TomlValue]:
    """Return tables for the local hosts h1, h2 and so on, for an inventory that lists none."""
    if cluster.get("connection") not in LOCAL or "subnet" not in cluster:
        return []

    count = cluster.get("hosts") or DEFAULT_HOSTS
    return [{"name": f"h{number}"} for number in range(1, count + 1)]


def _host_fields(ssh_table: TomlValue, cluster: Values, problems: list[str]) -> Mapping[str, Field]:
    """Return the fields of a [[hosts]] table. For SSH hosts, [ssh] supplies some defaults."""
    ssh = read_table("[ssh]", ssh_table, SSH_DEFAULTS, problems)
    if cluster.get("connection") in LOCAL:
        if any(ssh.values()):
            problems.append('[ssh] can only be used with connection = "ssh".')
        return LOCAL_HOST

    with_defaults = {key: SSH_HOST[key].or_default(value) for key, value in ssh.items()}
    return {**SSH_HOST, **with_defaults}


def _read_host(
    table: TomlValue, number: int, host_fields: Mapping[str, Field], problems: list[str]
) -> Values:
    """Return the valid values of one [[hosts]] table. Append errors to `problems`."""
    where = place_in_array("hosts", table, number)
    if isinstance(table, dict):
        ssh_only_keys = [key for key in table if key in SSH_HOST and key not in host_fields]
        for key in sorted(ssh_only_keys):
            problems.append(f'{where} {key} can only be used with connection = "ssh".')
            del table[key]  # or it would also be reported as unknown
    return read_table(where, table, host_fields, problems)


def _read_programs(
    document: Mapping[str, TomlValue], cluster: Values, hosts: list[Values], problems: list[str]
) -> tuple[UserProgram, ...]:
    """Return the user's programs. Append errors to `problems`."""
    counting = cluster.get("counting", True)
    program_tables = document.get("programs", [])
    host_names = [host["name"] for host in hosts if "name" in host]
    programs = read_programs(program_tables, host_names, problems, counting=counting)

    has_something_to_run = counting or program_tables or "solution" in document
    if not has_something_to_run:
        problems.append(
            "[cluster] counting = false leaves nothing to run. Add a [[programs]] table."
        )
    return programs


def _solution_errors(document: Mapping[str, TomlValue]) -> Iterator[str]:
    """Yield an error for each setting that a solution cannot honor."""
    if "lab" not in _raw_table(document, "solution"):
        yield "[solution] lab is missing. It must be an integer between 1 and 5."
    if _raw_table(document, "cluster").get("connection") == "ssh":
        yield '[solution] only runs on this machine. Set connection = "auto" under [cluster].'

    for key in _word_count_keys(document):
        if key not in SOLUTION_KEYS:
            yield f"{key} does not apply to a solution. Remove it, or remove [solution]."


def _word_count_keys(document: Mapping[str, TomlValue]) -> Iterator[str]:
    """Yield the document's keys that configure faultline's word count, such as "[redis] port"."""
    for table in WORD_COUNT_TABLES:
        for key in _raw_table(document, table):
            yield f"[{table}] {key}"
    if "counting" in _raw_table(document, "cluster"):
        yield "[cluster] counting"


def _raw_table(document: Mapping[str, TomlValue], name: str) -> Mapping[str, TomlValue]:
    """Return a table as the user wrote it, or {} if it is missing or is not a table."""
    table = document.get(name)
    return table if isinstance(table, dict) else {}


def _check_across(tables: dict[str, Values], hosts: list[Values], base: Path) -> Iterator[str]:
    """Yield the errors that involve several keys or the file system. Paths are relative to `base`.

    Invalid keys have already been reported and removed, so the checks skip any key that is missing.
    """
    cluster = tables["cluster"]
    cluster_name = cluster.get("name", "")
    yield from _check_cluster_name(cluster_name)
    yield from _check_workers(cluster_name, tables["workers"])

    yield from _check_unique(hosts, "name")
    yield from _check_unique(hosts, "address")
    for host in hosts:
        for problem in _check_host(host, cluster, base):
            yield f"[[hosts]] {host.get('name', '?')}: {problem}"

    yield from _check_credentials(tables["job"].get("credentials"), base)
    if cluster.get("connection") == "ssh":
        yield from _check_known_hosts(cluster, base)
        yield from _check_separate_machines(hosts)

    yield from _check_redis(tables["redis"], cluster, hosts)
    yield from _check_quorum(tables["workers"], tables["redis"], hosts)


def _check_cluster_name(name: str) -> Iterator[str]:
    if name.endswith("-redis"):
        yield (
            f'[cluster] name cannot end in "-redis", got {name!r}. That suffix is reserved for the'
            " user that runs Redis."
        )


def _check_host(host: Values, cluster: Values, base: Path) -> Iterator[str]:
    if "address" in host and "subnet" in cluster:
        yield from _check_address(host["address"], cluster)
    if cluster.get("connection") in LOCAL and host.get("name") == "switch":
        yield 'The name "switch" is reserved for the cluster\'s bridge.'

    identity_file = host.get("identity_file")
    if identity_file and not _resolve(identity_file, base).is_file():
        yield f"identity_file {identity_file!r} was not found."

    data = host.get("data", DEFAULT_DATA)
    socket = f"{data}/{cluster.get('name', '')}/{host.get('name', '')}/run/supervisor.sock"
    if len(socket) > SOCKET_PATH_BYTES:
        yield (
            f"The socket path {socket} is {len(socket)} bytes long, but the limit is"
            f" {SOCKET_PATH_BYTES}. Choose a shorter data directory."
        )


def _check_redis(redis: Values, cluster: Values, hosts: list[Values]) -> Iterator[str]:
    if redis.get("replication") == "raft":
        yield from _check_raft(redis, hosts)
    if redis.get("replication") == "wait":
        yield from _check_wait(redis, hosts)
    if redis.get("tls") and cluster.get("counting") is False:
        yield (
            "[redis] tls = true would encrypt nothing, because [cluster] counting = false runs only"
            " your programs. Remove the setting, and configure TLS in the programs themselves."
        )


def _check_quorum(workers: Values, redis: Values, hosts: list[Values]) -> Iterator[str]:
    quorum = workers.get("write_quorum")
    if not quorum or not hosts:
        return

    # In "crdt" and "wait" modes, each host's Redis server counts toward the quorum.
    counts_as_one_replica = redis.get("replication") in ("single", "raft")
    replicas = 1 if counts_as_one_replica else len(hosts)
    if quorum > replicas:
        yield (
            f"[workers] write_quorum cannot exceed the number of replicas ({replicas}),"
            f" got {quorum}."
        )


def _check_credentials(setting: str | None, base: Path) -> Iterator[str]:
    if not setting:
        return

    where = "[job] credentials:"  # the setting is not shown, in case it is the secret itself
    path = _resolve(setting, base)
    if not path.is_file():
        yield f"{where} The file was not found. Give its path, relative to the inventory."
    elif path.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        command = shlex.join(["chmod", "600", str(path)])
        yield f"{where} Other users can access this file. Run `{command}`."
    else:
        try:
            read_credentials(path)
        except PermissionError:
            pass  # only `fab provision` needs the content
        except UsageError as error:
            yield f"{where} {error}"


def _check_workers(cluster_name: str, workers: Values) -> Iterator[str]:
    user = workers.get("user", "")
    if user in ("root", f"fl-{cluster_name}", f"fl-{cluster_name}-redis"):
        reason = "workers must run unprivileged" if user == "root" else "that name is reserved"
        yield (
            f'[workers] user cannot be "{user}", because {reason}. Choose another user, or remove'
            " the setting to have one created for you."
        )

    minimum = workers.get("per_host")
    maximum = workers.get("max_per_host")
    if not minimum or not maximum:
        return
    if maximum < minimum:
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
    first_numbers: dict[str, int] = {}
    for number, host in enumerate(hosts, start=1):
        if key not in host:
            continue

        value = host[key]
        if value in first_numbers:
            yield (
                f"[[hosts]] {number}: The {key} {value!r} is already used by host"
                f" {first_numbers[value]}. Each host needs a unique {key}."
            )
        else:
            first_numbers[value] = number


def _check_address(address: str, cluster: Values) -> Iterator[str]:
    subnet: ipaddress.IPv4Network = cluster["subnet"]
    reserved = {subnet.network_address: "network", subnet.broadcast_address: "broadcast"}
    if cluster.get("connection") in LOCAL:
        reserved[switch_address(subnet)] = "switch"

    ip = ipaddress.IPv4Address(address)
    if ip not in subnet:
        yield f"The address {address} is outside the cluster's subnet, {subnet}."
    elif ip in reserved:
        yield f"{address} is reserved as the {reserved[ip]} address of {subnet}."


def _check_known_hosts(cluster: Values, base: Path) -> Iterator[str]:
    known_hosts = cluster.get("known_hosts")
    if known_hosts and not _resolve(known_hosts, base).is_file():
        yield (
            f"[cluster] known_hosts file {str(known_hosts)!r} was not found. Collect the host keys"
            " with `ssh-keyscan ADDRESS >> FILE`, and verify their fingerprints."
        )


def _check_separate_machines(hosts: list[Values]) -> Iterator[str]:
    names_by_endpoint: dict[_SshEndpoint, str] = {}
    for host in hosts:
        if "address" not in host:
            continue

        name = host.get("name", "?")
        endpoint = _SshEndpoint(_ssh_address(host), host.get("port"), host.get("proxy_command"))
        if endpoint in names_by_endpoint:
            yield (
                f"[[hosts]] {name} has the same SSH address and port as"
                f" {names_by_endpoint[endpoint]}. Each host must be a separate machine."
            )
        else:
            names_by_endpoint[endpoint] = name


def _ssh_address(host: Values) -> str:
    return str(host.get("ssh_address") or host["address"])


def _apply_computed_defaults(tables: dict[str, Values], hosts: list[Values]) -> None:
    """Fill in the defaults that depend on other settings."""
    cluster = tables["cluster"]
    redis = tables["redis"]
    if not redis["durability"]:
        redis["durability"] = DURABILITY.get(redis["replication"], "checkpoint")
    if redis["tls"] is None:
        redis["tls"] = cluster["counting"] and cluster["connection"] not in LOCAL

    workers = tables["workers"]
    if not workers["write_quorum"]:
        majority = len(hosts) // 2 + 1
        workers["write_quorum"] = majority if redis["replication"] == "wait" else 1
    if not workers["max_per_host"]:
        workers["max_per_host"] = workers["per_host"]

    job = tables["job"]
    if job["shared_files"] is None:
        job["shared_files"] = cluster["connection"] in LOCAL

    for host in hosts:
        host["ssh_address"] = _ssh_address(host)


def _resolve_paths(tables: dict[str, Values], hosts: list[Values], base: Path) -> None:
    """Resolve the paths of files on the controller against `base`."""
    cluster = tables["cluster"]
    if cluster["known_hosts"]:
        cluster["known_hosts"] = _resolve(cluster["known_hosts"], base)

    job = tables["job"]
    if job["credentials"]:
        job["credentials"] = str(_resolve(job["credentials"], base))

    for host in hosts:
        if host.get("identity_file"):
            host["identity_file"] = str(_resolve(host["identity_file"], base))

    # Unlike other paths, this one is relative to the current directory.
    runs = tables["runs"]
    runs["folder"] = _resolve(runs["folder"], Path())


def _settings(tables: dict[str, Values]) -> Values:
    """Turn the validated tables into objects, by the name of their attribute in an Inventory."""
    settings = {"host_settings": _host_settings(tables)}
    for name, table_class in TABLES.items():
        # Some of a table's keys are only attributes of HostSettings.
        attributes = table_class.__annotations__
        values = {key: value for key, value in tables[name].items() if key in attributes}
        settings[name] = table_class(**values)
    return settings


def _host_settings(tables: dict[str, Values]) -> HostSettings:
    """Collect the settings that the word count reads on the hosts, from all tables."""
    values = {}
    for attribute, key in fields.declarations(HostSettings).items():
        table, name = key.path.split(".")
        values[attribute] = tables[table][name]
    return HostSettings(**values)


def _resolve(path: str | Path, base: Path) -> Path:
    """Resolve an inventory path against `base`, expanding ~ to the home directory."""
    return base / os.path.expanduser(path)
