"""The generated users.acl, loaded by a real Redis server."""

from __future__ import annotations

import hashlib
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from provision.host.installation import config_files
from provision.host.redis_users import USERS, commands
from tests.support.netns import poll

pytestmark = pytest.mark.cluster


@contextmanager
def server(folder: Path, socket: Path) -> Iterator[redis.Redis]:
    """Run Redis with an append-only file, and kill it when the block ends."""
    acl = folder / "users.acl"
    values = {
        "hashes": dict.fromkeys(USERS, hashlib.sha256(b"word").hexdigest()),
        "commands": {user: commands(user, (7, 0, 15)) for user in USERS if user != "admin"},
        "replication": "crdt",
    }
    acl.write_bytes(config_files.render("users.acl", values))
    command = f"redis-server --port 0 --unixsocket {socket} --dir {folder} --aclfile {acl}"
    options = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    with subprocess.Popen([*command.split(), *options], stdout=subprocess.DEVNULL) as process:
        client = redis.Redis(
            unix_socket_path=str(socket), username="admin", password="word",
            retry=Retry(NoBackoff(), 0),
        )  # fmt: skip

        def responds() -> bool:
            try:
                return bool(client.ping())
            except redis.ConnectionError:  # also raised while Redis is loading its data
                return False

        try:
            poll(responds)
            yield client
        finally:
            client.close()
            process.kill()


def test_the_acl_does_not_prevent_replaying_the_append_only_file(tmp_path: Path) -> None:
    """Redis replays transactions as the default user, but the ACL disables that user."""
    socket = tmp_path / "socket"
    # Write a key directly, two keys in a transaction, and two keys from a function.
    with server(tmp_path, socket) as client:
        client.set("{job}:alone", "1")
        client.pipeline(transaction=True).set("{job}:one", "1").set("{job}:two", "1").execute()
        client.function_load(
            "#!lua name=t\nredis.register_function('t', function(keys) "
            "redis.call('SET', keys[1], '1') return redis.call('SET', keys[2], '1') end)"
        )
        client.fcall("t", 2, "{job}:three", "{job}:four")
        keys = set(client.keys())
        assert len(keys) == 5
    with server(tmp_path, socket) as client:
        assert set(client.keys()) == keys


def test_the_default_user_cannot_log_in_or_run_commands(tmp_path: Path) -> None:
    socket = tmp_path / "socket"
    with server(tmp_path, socket):
        anonymous = redis.Redis(unix_socket_path=str(socket), protocol=2)
        for command in ("PING", "GET {job}:counts", "FLUSHALL", "ACL LIST", "CONFIG GET *"):
            with pytest.raises(redis.AuthenticationError, match="Authentication required"):
                anonymous.execute_command(*command.split())
        for password in ("", "word"):
            with pytest.raises(redis.RedisError, match="invalid username-password pair"):
                anonymous.execute_command("AUTH", "default", password)
        anonymous.close()
