"""Facts about a host: one shell command and one parser for each.

All facts of a host take one round trip: their commands are joined into one script, which prints a
marker line before each answer. Parsers are pure, and nothing here changes a host. The agent
adds the facts about programs, ports and faults (provision/agent/inspection.py).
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
    """A path that exists. `kind`: file, directory, link or other; `mode`: octal, as in "640";
    `target`: a link's; `sha256`: a file's, in hexadecimal."""

    kind: str
    mode: str
    owner: str
    group: str
    target: str = ""
    sha256: str = ""


@dataclass(frozen=True)
class UserFact:
    """A user that exists: its primary group, the comment in the user database, and its number."""

    group: str
    comment: str
    uid: str = ""


@dataclass(frozen=True)
class Facts:
    """The facts about one host. Versions are (major, minor, patch), () when the program is missing.

    `may_install`: provision can install packages. `package_manager`: a key of
    system_programs.INSTALL, or "". `missing`: needed programs that are not there. `server`: the
    path of the Redis server, `redis` its version. `server_problems`: what is wrong with the server,
    or with the module of a Raft cluster, that the inventory names. `environments`: complete Python
    environments; the `unused_environments` have no link and no process. `memory`: bytes that
    processes may use, 0 if unknown. `pending`: programs that must still restart. `programs`: states
    by name, None when supervisord does not run in the host's network. `damaged`: Redis ended
    because it could not read its data. `library`: the answer of `wc.cli.redis_admin check`.
    `foreign`: existing folders at our paths that provision did not make. `exposed`: the folder of
    all clusters and those above it, if non-root users can change them. `roster`: the cluster's
    hosts by name, as earlier runs noted them. `append_only`: `appendonly` in redis.conf, yes or no;
    "" without that file. `not_ready`: the user's programs that are not ready. `faults`: the
    active ones. `redis_users`: the users in users.acl. `config`: wc.json. `stale`: the host was
    changed after the facts were gathered. `is_root`: commands run as root, and so can give files
    away. `server_version`: as in "Redis 7.0". `disk`: the words that `disk_script` prints.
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
    listeners: Sequence[tuple[int, str, str, str]] = ()  # port, address, process, its folder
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
    disk: frozenset[str] = frozenset()
    stale: bool = False


@dataclass(frozen=True)
class Fact:
    """A command, and the parser of its output. `name` is the attribute of Facts with the result."""

    name: str
    command: str
    parse: Callable[[str], Any]


def version(text: str) -> tuple[int, ...]:
    match = re.search(r"(\d+)\.(\d+)\.(\d+)", text)
    return tuple(int(part) for part in match.groups()) if match else ()


def product(text: str) -> str:
    """Return a server's name and release from its `--version`: "Valkey 8.1"; "" without one."""
    match = re.search(r"v=(\d+\.\d+)", text)
    return f"{'Redis' if text.startswith('Redis') else 'Valkey'} {match[1]}" if match else ""


def lines(text: str) -> tuple[str, ...]:
    return tuple(text.splitlines())


def least(text: str) -> int:
    """Return the smallest of the lines that are numbers; 0 without any."""
    return min((int(line) for line in text.splitlines() if line.isdigit()), default=0)


def words(text: str) -> frozenset[str]:
    return frozenset(text.split())


def users(text: str) -> dict[str, UserFact]:
    """Parse lines of `name|group|number|comment`."""
    rows = [line.split("|", 3) for line in text.splitlines() if line]
    return {name: UserFact(group, comment, uid) for name, group, uid, comment in rows}


def paths(text: str) -> dict[str, PathFact]:
    """Parse lines of find, `path|type|mode|owner|group|target`, then lines of sha256sum.

    A link to the host's own disk stands for the folder there.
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
    """Parse a JSON object; {} if the command failed, as before the environment is installed."""
    try:
        answer = json.loads(text)
    except ValueError:
        return {}
    return answer if isinstance(answer, dict) else {}


def roster(text: str) -> dict[str, dict[str, Any]]:
    """Merge JSON objects {"hosts": [{"name", ...}]}, one a line; skip all other lines."""
    hosts: dict[str, dict[str, Any]] = {}
    for line in text.splitlines():
        entries = library(line).get("hosts", [])
        hosts |= {entry["name"]: entry for entry in entries if "name" in entry}
    return hosts


def gather(connector: Connector, facts: Iterable[Fact], *, outside: bool = False) -> Facts:
    """Get all facts of a host in one round trip. Raises ConnectorError."""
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
