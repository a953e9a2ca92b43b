"""Detect and undo differences between a running Redis server and its configuration files.

`CONFIG SET` and `ACL SETUSER` change the running server without updating redis.conf or users.acl.
Settings that do not appear in redis.conf are left alone.
"""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import Any

import redis

#: A temporary user, created inside a transaction so that Redis normalizes the ACL file's rules.
_SAMPLE = "faultline-sample"
_UNITS = {"k": 1000, "kb": 1 << 10, "m": 10**6, "mb": 1 << 20, "g": 10**9, "gb": 1 << 30}


def changed_settings(client: redis.Redis, path: Path) -> dict[str, str]:
    """Return the settings in redis.conf that have a different value on the running server."""
    lines = [shlex.split(line, comments=True) for line in path.read_text().splitlines()]
    wanted = {name: " ".join(values) for name, *values in filter(None, lines)}
    if "dir" in wanted:  # Redis reports this path with symlinks resolved
        wanted["dir"] = str(Path(wanted["dir"]).resolve())
    running: Any = client.config_get(*wanted)
    values = {_text(name): _text(value) for name, value in running.items()}
    return {
        name: value
        for name, value in wanted.items()
        if name in values and _bytes(value) != _bytes(values[name])
    }


def changed_users(client: redis.Redis) -> list[str]:
    """Return the Redis users whose current settings do not match the ACL file."""
    settings: Any = client.config_get("aclfile")
    path = next(map(_text, settings.values()), "")
    lines = [line.split() for line in Path(path).read_text().splitlines()] if path else []
    rules = {words[1]: words[2:] for words in lines if words[:1] == ["user"]}
    pipe: Any = client.pipeline(transaction=True)
    pipe.execute_command("ACL", "USERS")
    for name, words in rules.items():
        pipe.execute_command("ACL", "GETUSER", name)
        pipe.execute_command("ACL", "SETUSER", _SAMPLE, "reset", *words)
        pipe.execute_command("ACL", "GETUSER", _SAMPLE)
    pipe.execute_command("ACL", "DELUSER", _SAMPLE)
    users, *answers, _ = pipe.execute()
    pairs = zip(rules, answers[::3], answers[2::3], strict=True)
    changed = {name for name, running, wanted in pairs if _words(running) != _words(wanted)}
    return sorted(changed | ({_text(user) for user in users} - rules.keys() if path else set()))


def changed(client: redis.Redis, path: Path) -> list[str]:
    """List the settings and users (as "user NAME") that were changed at run time."""
    return [*changed_settings(client, path), *(f"user {name}" for name in changed_users(client))]


def restore(client: redis.Redis, path: Path) -> list[str]:
    """Reset the server's settings and users to match its files, and return what was reset."""
    names, settings = changed(client, path), changed_settings(client, path)
    if settings:
        client.config_set(*(word for pair in settings.items() for word in pair))
    if len(names) > len(settings):
        client.acl_load()
    return names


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
