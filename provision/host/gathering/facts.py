"""Facts about a host, each defined by a shell command and a parser.

To gather all facts in one round trip, the commands are joined into a script that prints a marker
line before each output. Nothing here modifies the host. Facts about programs, ports and faults come
from the agent (provision/agent/inspection.py).
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from provision.agent.faults.engine import ActiveFault
from provision.connect.contract import Connector

MARKER = "=== faultline fact "
GATHER_SECONDS = 300  # an emulated machine needs more than a minute


@dataclass(frozen=True)
class PathFact:
    """Metadata for an existing path.

    `kind` is "file", "directory", "link" or "other", and `mode` is an octal string such as "640".
    Links also have a `target`, and files have a `sha256` hex digest.
    """

    kind: str
    mode: str
    owner: str
    group: str
    target: str = ""
    sha256: str = ""


@dataclass(frozen=True)
class UserFact:
    """An existing user's primary group, passwd comment and UID."""

    group: str
    comment: str
    uid: str = ""


@dataclass(frozen=True)
class Facts:
    """The observed state of one host.

    Versions are (major, minor, patch) tuples, or () if the program is missing.

    - `is_root`: whether commands run as root and can change file ownership.
    - `memory`: the memory available to processes in bytes, or 0 if unknown.
    - `may_install`: whether provisioning can install packages.
    - `package_manager`: a key of system_programs.INSTALL, or "".
    - `missing`: required programs that are not installed.
    - `server`, `redis`: the Redis server's path and version.
    - `server_version`: its name and release, such as "Redis 7.0".
    - `server_problems`: problems with the server, Raft module or Python set in the inventory.
    - `environments`: fully installed Python environments.
    - `unused_environments`: environments that no link or process refers to.
    - `pending`: programs that still need a restart.
    - `programs`: each program's state, or None if supervisord is not running in the host's network.
    - `damaged`: whether Redis exited because it could not read its data.
    - `library`: the output of `wc.cli.redis_admin check`.
    - `faults`: the active faults.
    - `not_ready`: user programs that are not ready.
    - `foreign`: directories at our paths that provisioning did not create.
    - `exposed`: which of the base directory and its parents non-root users can modify.
    - `roster`: the cluster's hosts by name, as recorded by earlier runs.
    - `append_only`: the `appendonly` value in redis.conf, or "" if the file is missing.
    - `redis_users`: the users in users.acl.
    - `config`: the contents of wc.json.
    - `ca_certificate`, `host_certificate`: the contents of the TLS certificate files.
    - `clock`: the host's time, in seconds since the epoch.
    - `disk`: the keywords printed by `disk_script`.
    - `stale`: whether the host has changed since these facts were gathered.
    """

    python: tuple[int, ...] = ()
    python_path: str = "python3"
    is_root: bool = True
    machine: str = ""
    memory: int = 0
    may_install: bool = False
    package_manager: str = ""
    missing: tuple[str, ...] = ()
    server: str = ""
    server_version: str = ""
    redis: tuple[int, ...] = ()
    server_problems: tuple[str, ...] = ()
    systemd: bool = False
    users: dict[str, UserFact] = field(default_factory=dict)
    paths: dict[str, PathFact] = field(default_factory=dict)
    environments: frozenset[str] = frozenset()
    unused_environments: frozenset[str] = frozenset()
    pending: frozenset[str] = frozenset()
    listeners: Sequence[tuple[int, str, str, str]] = ()  # port, address, process, directory
    programs: dict[str, str] | None = None
    damaged: bool = False
    library: dict[str, Any] = field(default_factory=dict)
    faults: Sequence[ActiveFault] = ()
    not_ready: Sequence[str] = ()
    foreign: frozenset[str] = frozenset()
    exposed: frozenset[str] = frozenset()
    roster: dict[str, dict[str, Any]] = field(default_factory=dict)
    append_only: str = ""
    redis_users: frozenset[str] = frozenset()
    config: dict[str, Any] = field(default_factory=dict)
    ca_certificate: bytes = b""
    host_certificate: bytes = b""
    clock: int = 0
    disk: frozenset[str] = frozenset()
    stale: bool = False


@dataclass(frozen=True)
class Fact:
    """A shell command and a parser for its output. `name` is the Facts attribute to set."""

    name: str
    command: str
    parse: Callable[[str], Any]


def version(text: str) -> tuple[int, ...]:
    match = re.search(r"(\d+)\.(\d+)\.(\d+)", text)
    return tuple(int(part) for part in match.groups()) if match else ()


def product(text: str) -> str:
    """Extract the product name and version, such as "Valkey 8.1", from `--version` output.

    Return "" if the output contains no version.
    """
    match = re.search(r"v=(\d+\.\d+)", text)
    return f"{'Redis' if text.startswith('Redis') else 'Valkey'} {match[1]}" if match else ""


def lines(text: str) -> tuple[str, ...]:
    return tuple(text.splitlines())


def least(text: str) -> int:
    """Return the smallest integer that appears on a line by itself, or 0 if there is none."""
    return min((int(line) for line in text.splitlines() if line.isdigit()), default=0)


def words(text: str) -> frozenset[str]:
    return frozenset(text.split())


def users(text: str) -> dict[str, UserFact]:
    """Parse lines in the format `name|group|uid|comment`."""
    rows = [line.split("|", 3) for line in text.splitlines() if line]
    return {name: UserFact(group, comment, uid) for name, group, uid, comment in rows}


def paths(text: str) -> dict[str, PathFact]:
    """Parse `find` output (`path|type|mode|owner|group|target`) followed by `sha256sum` output.

    A symlink into the host's disk image is reported as the directory it points to.
    """
    kinds = {"f": "file", "d": "directory", "l": "link"}
    facts: dict[str, PathFact] = {}
    digests: dict[str, str] = {}
    for line in text.splitlines():
        if match := re.fullmatch(r"([0-9a-f]{64})  (.+)", line):
            digests[match[2]] = match[1]
        elif line.count("|") == 5:
            path, kind, mode, owner, group, target = line.split("|")
            facts[path] = PathFact(kinds.get(kind, "other"), mode, owner, group, target)
    for path in [path for path, fact in facts.items() if fact.target.startswith("disk/")]:
        if moved := facts.get(f"{path.rpartition('/')[0]}/{facts.pop(path).target}"):
            facts[path] = moved
    return {path: replace(fact, sha256=digests.get(path, "")) for path, fact in facts.items()}


def library(text: str) -> dict[str, Any]:
    """Parse the JSON output of the command that checks the Redis function library.

    Return {} if the command failed, which is normal on a new host.
    """
    try:
        answer = json.loads(text)
    except ValueError:
        return {}
    return answer if isinstance(answer, dict) else {}


def roster(text: str) -> dict[str, dict[str, Any]]:
    """Merge lists of cluster members into one dict, keyed by host name.

    Each line of `text` holds one list, encoded as a JSON object. Invalid lines are skipped.
    """
    hosts: dict[str, dict[str, Any]] = {}
    for line in text.splitlines():
        entries = library(line).get("hosts", [])
        hosts |= {entry["name"]: entry for entry in entries if "name" in entry}
    return hosts


def gather(connector: Connector, facts: Iterable[Fact], *, outside: bool = False) -> Facts:
    """Gather facts from a host in one round trip.

    Raises ConnectorError if the host is unreachable or does not respond in time.
    """
    facts = list(facts)
    lines = []
    for fact in facts:
        lines.append(f"printf '\\n%s\\n' {shlex.quote(MARKER + fact.name)}")
        lines.append(f"{{ {fact.command}\n}} 2>/dev/null </dev/null")
    script = "\n".join([*lines, "true"])
    answer = connector.run(script, outside=outside, timeout=GATHER_SECONDS).stdout
    sections: dict[str, str] = {}
    for section in answer.split(f"\n{MARKER}")[1:]:
        name, _, body = section.partition("\n")
        sections[name] = body
    return Facts(**{fact.name: fact.parse(sections.get(fact.name, "")) for fact in facts})
