"""Detect and undo differences between a running Redis server and its configuration files.

`CONFIG SET` and `ACL SETUSER` change the running server without updating redis.conf or users.acl.
Settings that do not appear in redis.conf are left alone.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Sequence
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # slow to import, and quick_check.py uses this module
    import redis

Command = tuple[str, ...]
#: A reply that has not been parsed: a string, a number, nil, or an array of replies.
Reply = bytes | str | int | list["Reply"] | None
#: A function that runs commands in one transaction, and returns their unparsed replies.
Transaction = Callable[[Sequence[Command]], list[Reply]]
#: A reply in which each string has been replaced by the set of its words.
_Comparable = frozenset[str | bytes] | int | list["_Comparable"] | None

#: A temporary user, created inside a transaction so that Redis normalizes the ACL file's rules.
_TEMPORARY_USER = "faultline-sample"
_UNITS = {"k": 1000, "kb": 1 << 10, "m": 10**6, "mb": 1 << 20, "g": 10**9, "gb": 1 << 30}


def transaction_on(client: redis.Redis) -> Transaction:
    """Return a function that runs transactions with a redis-py client."""

    def run(commands: Sequence[Command]) -> list[Reply]:
        pipe = client.pipeline(transaction=True)
        for command in commands:
            pipe.execute_command(*command)
        return list(pipe.execute())

    return run


def changed(run: Transaction, path: Path) -> list[str]:
    """List the settings and users (as "user NAME") that were changed at run time."""
    settings = list(_changed_settings(run, path))
    users = [f"user {name}" for name in _changed_users(run)]
    return settings + users


def restore(client: redis.Redis, path: Path) -> list[str]:
    """Reset the server's settings and users to match its files, and return what was reset."""
    run = transaction_on(client)
    changed_names = changed(run, path)  # of both settings and users

    settings_to_reset = _changed_settings(run, path)
    if settings_to_reset:
        names_and_values = chain.from_iterable(settings_to_reset.items())
        client.config_set(*names_and_values)

    changed_user_count = len(changed_names) - len(settings_to_reset)
    if changed_user_count > 0:
        client.acl_load()
    return changed_names


def _changed_settings(run: Transaction, path: Path) -> dict[str, str]:
    """Return the settings in redis.conf that have a different value on the running server."""
    wanted = _read_settings(path)
    running = _running_settings(run, *wanted)
    return {
        name: value
        for name, value in wanted.items()
        if name in running and _in_bytes(value) != _in_bytes(running[name])
    }


def _read_settings(path: Path) -> dict[str, str]:
    """Return the settings in redis.conf, in the form in which CONFIG GET reports them."""
    settings = {}
    for line in path.read_text().splitlines():
        if words := shlex.split(line, comments=True):
            name, *values = words
            settings[name] = " ".join(values)

    if "dir" in settings:  # Redis reports this path with symlinks resolved
        settings["dir"] = str(Path(settings["dir"]).resolve())
    return settings


def _changed_users(run: Transaction) -> list[str]:
    """Return the Redis users whose current settings do not match the ACL file."""
    acl_file = _running_settings(run, "aclfile").get("aclfile")
    if not acl_file:
        return []
    rules_by_user = _read_rules(Path(acl_file))

    running_names, descriptions = _describe_users(run, rules_by_user)
    added_users = running_names - rules_by_user.keys()
    modified_users = {
        name
        for name, (running, wanted) in descriptions.items()
        if _normalized(running) != _normalized(wanted)
    }
    return sorted(added_users | modified_users)


def _describe_users(
    run: Transaction, rules_by_user: dict[str, list[str]]
) -> tuple[set[str], dict[str, tuple[Reply, Reply]]]:
    """Return the names of the server's users, and (running, wanted) rules for each given user.

    Redis rewrites the rules that it is given. To get the wanted rules in Redis's own form, we
    give them to a temporary user and read them back.
    """
    commands: list[Command] = [("ACL", "USERS")]
    for name, rules in rules_by_user.items():
        commands.append(("ACL", "GETUSER", name))
        commands.append(("ACL", "SETUSER", _TEMPORARY_USER, "reset", *rules))
        commands.append(("ACL", "GETUSER", _TEMPORARY_USER))
    commands.append(("ACL", "DELUSER", _TEMPORARY_USER))
    replies = iter(run(commands))

    running_names = set(_strings(next(replies)))
    descriptions = {}
    for name in rules_by_user:
        running, _ok, wanted = islice(replies, 3)  # the replies to this user's three commands
        descriptions[name] = (running, wanted)
    return running_names, descriptions


def _read_rules(acl_file: Path) -> dict[str, list[str]]:
    """Return each user's rules. A line of the file has the form `user NAME RULE...`."""
    rules_by_user = {}
    for line in acl_file.read_text().splitlines():
        match line.split():
            case ["user", name, *rules]:
                rules_by_user[name] = rules
    return rules_by_user


def _running_settings(run: Transaction, *names: str) -> dict[str, str]:
    (reply,) = run([("CONFIG", "GET", *names)])
    names_and_values = _strings(reply)
    return dict(zip(names_and_values[::2], names_and_values[1::2], strict=True))


def _strings(array: Any) -> list[str]:
    """Decode a reply that is an array of strings."""
    return [value if isinstance(value, str) else value.decode() for value in array]


def _in_bytes(value: str) -> str:
    """Convert a size such as 64mb to bytes, as Redis does. Leave other values unchanged."""
    size = re.fullmatch(r"(\d+)([kmg]b?)", value.lower())
    if not size:
        return value
    number, unit = size.groups()
    return str(int(number) * _UNITS[unit])


def _normalized(reply: Reply) -> _Comparable:
    """Normalize an ACL GETUSER reply for comparison.

    The order of the rules is ignored, because it is arbitrary. The default `sanitize-payload` flag
    is ignored too, because Redis shows it only for some users.
    """
    if isinstance(reply, list):
        return [_normalized(part) for part in reply if part != b"sanitize-payload"]
    if isinstance(reply, str | bytes):
        return frozenset(reply.split())
    return reply
