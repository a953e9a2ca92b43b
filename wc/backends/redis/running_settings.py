"""Detect and undo differences between a running Redis server and its configuration files.

`CONFIG SET` and `ACL SETUSER` change the running server without updating redis.conf or users.acl.
Settings that do not appear in redis.conf are left alone.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # slow to import, and quick_check.py uses this module
    import redis

Command = tuple[str, ...]
#: A function that runs commands in one transaction, and returns their unparsed replies.
Transaction = Callable[[Sequence[Command]], list[Any]]

#: A temporary user, created inside a transaction so that Redis normalizes the ACL file's rules.
_SAMPLE = "faultline-sample"
_UNITS = {"k": 1000, "kb": 1 << 10, "m": 10**6, "mb": 1 << 20, "g": 10**9, "gb": 1 << 30}


def transaction_on(client: redis.Redis) -> Transaction:
    """Return a function that runs transactions with a redis-py client."""

    def run(commands: Sequence[Command]) -> list[Any]:
        pipe: Any = client.pipeline(transaction=True)
        for command in commands:
            pipe.execute_command(*command)
        return list(pipe.execute())

    return run


def changed(run: Transaction, path: Path) -> list[str]:
    """List the settings and users (as "user NAME") that were changed at run time."""
    return [*_changed_settings(run, path), *(f"user {name}" for name in _changed_users(run))]


def restore(client: redis.Redis, path: Path) -> list[str]:
    """Reset the server's settings and users to match its files, and return what was reset."""
    run = transaction_on(client)
    names = changed(run, path)
    settings = _changed_settings(run, path)
    if settings:
        client.config_set(*(word for pair in settings.items() for word in pair))
    if len(names) > len(settings):
        client.acl_load()
    return names


def _changed_settings(run: Transaction, path: Path) -> dict[str, str]:
    """Return the settings in redis.conf that have a different value on the running server."""
    lines = [shlex.split(line, comments=True) for line in path.read_text().splitlines()]
    wanted = {name: " ".join(values) for name, *values in filter(None, lines)}
    if "dir" in wanted:  # Redis reports this path with symlinks resolved
        wanted["dir"] = str(Path(wanted["dir"]).resolve())

    running = _settings(run, *wanted)
    return {
        name: value
        for name, value in wanted.items()
        if name in running and _bytes(value) != _bytes(running[name])
    }


def _changed_users(run: Transaction) -> list[str]:
    """Return the Redis users whose current settings do not match the ACL file."""
    path = _settings(run, "aclfile").get("aclfile")
    if not path:
        return []
    lines = [line.split() for line in Path(path).read_text().splitlines()]
    rules = {words[1]: words[2:] for words in lines if words[:1] == ["user"]}

    commands: list[Command] = [("ACL", "USERS")]
    for name, words in rules.items():
        commands.append(("ACL", "GETUSER", name))
        commands.append(("ACL", "SETUSER", _SAMPLE, "reset", *words))
        commands.append(("ACL", "GETUSER", _SAMPLE))
    commands.append(("ACL", "DELUSER", _SAMPLE))
    users, *replies, _ = run(commands)

    comparisons = zip(rules, replies[::3], replies[2::3], strict=True)
    modified = {name for name, running, wanted in comparisons if _words(running) != _words(wanted)}
    added = {_text(user) for user in users} - rules.keys()
    return sorted(modified | added)


def _settings(run: Transaction, *names: str) -> dict[str, str]:
    (reply,) = run([("CONFIG", "GET", *names)])
    words = [_text(word) for word in reply]
    return dict(zip(words[::2], words[1::2], strict=True))


def _text(value: str | bytes) -> str:
    return value if isinstance(value, str) else value.decode()


def _bytes(value: str) -> str:
    """Convert a size such as 64mb to bytes, as Redis does. Leave other values unchanged."""
    size = re.fullmatch(r"(\d+)([kmg]b?)", value.lower())
    return str(int(size[1]) * _UNITS[size[2]]) if size else value


def _words(answer: Any) -> Any:
    """Normalize an ACL GETUSER reply for comparison.

    The order of the rules is ignored, because it is arbitrary. The default `sanitize-payload` flag
    is ignored too, because Redis shows it only for some users.
    """
    if isinstance(answer, list):
        return [_words(each) for each in answer if each != b"sanitize-payload"]
    return frozenset(answer.split()) if isinstance(answer, str | bytes) else answer
