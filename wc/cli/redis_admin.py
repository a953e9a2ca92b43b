"""Set up this host's Redis server and preserve its data across restarts.

Run this as root, because only root can read the admin password. The result is printed as JSON.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import pwd
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import NotRequired, TypedDict

from faultline_common.waiting import Deadline, wait_until
from wc.backends.modes import admin_server, open_replicas, own_server
from wc.backends.redis import background_save, keys, running_settings, start
from wc.backends.redis.replica import USERS_CHANGED, Replica
from wc.backends.redis.server_info import ServerInfo
from wc.crdt.library import loaded_version
from wc.errors import Unavailable
from wc.host import config as configuration
from wc.host import host_program
from wc.host.config import Config
from wc.protocol.holdings import ForeignKeys
from wc.protocol.host_state import has_sentinel_majority

POLL_SECONDS = 0.05
#: How many foreign keys to name, and how many bytes of each name to show.
NAMED_KEYS = 3
NAME_BYTES = 60

#: A function that carries out a command, and returns the reply to print as JSON.
Action = Callable[[Config], Mapping[str, object]]


class CheckReply(TypedDict):
    """The state of a host's Redis."""

    #: True if Redis is responding.
    ping: bool
    #: The version of the function library that is loaded, if any.
    library: str | None
    #: The version that this host's code needs.
    needed: str
    #: The settings and users (as "user NAME") that were changed at run time.
    changed: NotRequired[list[str]]
    error: NotRequired[str]


class LoadReply(TypedDict):
    """The version of the function library, and whether it had to be loaded."""

    changed: bool
    library: str


class RestoreReply(TypedDict):
    """The settings and users (as "user NAME") that were reset."""

    restored: list[str]


class PrimaryReply(TypedDict):
    """The host that runs the Sentinel primary or Raft leader."""

    primary: str
    #: True if this host reaches so few Sentinels that it may have missed a failover.
    minority: NotRequired[bool]


class KeepReply(TypedDict):
    """Whether Redis's data was saved, which is impossible while Redis is down."""

    kept: bool


def check(config: Config, redis_config: Path | None = None) -> CheckReply:
    """Report whether Redis is responding, and which library version is loaded.

    If ``redis_config`` is given, also list the settings and users that were changed at run time.
    """
    replica = admin_server(config)
    reply = CheckReply(ping=False, library=None, needed=replica.library.version)
    try:
        reply["library"] = loaded_version(replica.client)
        reply["ping"] = True
        if redis_config:
            transaction = running_settings.transaction_on(replica.client)
            reply["changed"] = running_settings.changed(transaction, redis_config)
    except Unavailable as error:
        reply["error"] = str(error)
        if USERS_CHANGED in error.reason:  # even the admin user has lost its permissions
            reply["ping"] = False
            reply["changed"] = ["user admin"]
    finally:
        replica.close()
    return reply


def load(config: Config, wait_seconds: float) -> LoadReply:
    """Load and save the function library, unless Redis already has this version.

    A read-only server receives the library from its primary. Raises Unavailable if the library is
    still missing from the local server after ``wait_seconds``.
    """
    deadline = Deadline(wait_seconds)
    changed = False
    while True:
        # Use a new client each time, so that its circuit breaker does not delay the retry.
        replica = own_server(config, "admin")  # over TCP, which also tests the certificates
        try:
            if replica.library.load(replica.client):
                changed = True
                save(replica)
            return {"changed": changed, "library": replica.library.version}
        except Unavailable as error:
            if should_give_up(error, deadline):
                raise
            # The next attempt will find the library that the primary has replicated.
            if "READONLY" in error.reason and _load_on_primary(config):
                changed = True
        finally:
            replica.close()  # stops the circuit breaker's probes
        time.sleep(POLL_SECONDS)


def should_give_up(error: Unavailable, deadline: Deadline) -> bool:
    """Return True once the deadline has passed, unless Redis is still loading its data."""
    return deadline.has_passed and "LOADING" not in error.reason


def _load_on_primary(config: Config) -> bool:
    """Try to load the function library on the primary, and return True if that changed it."""
    try:
        with closing(open_replicas(config, "admin")[0]) as primary:
            return primary.library.load(primary.client)
    except Unavailable:
        return False


def restore(config: Config, redis_config: Path) -> RestoreReply:
    """Reset Redis's settings and users to match its configuration files."""
    return {"restored": running_settings.restore(admin_server(config).client, redis_config)}


def primary(config: Config) -> PrimaryReply:
    """Return the host that runs the Sentinel primary or Raft leader.

    Raises Unavailable if there is currently none.
    """
    replica = open_replicas(config, "admin")[0]
    if config.replication == "raft":
        cluster = replica.server().raft
        assert cluster is not None  # noqa: S101 - a Raft replica always describes its cluster
        return {"primary": cluster["leader"]}

    servers = replica.servers()
    for server in servers:
        if server["role"] == "primary":
            return {"primary": server["host"], "minority": not has_sentinel_majority(servers)}
    raise Unavailable(config.host, "There is currently no primary server.")


def foreign_keys(config: Config) -> ForeignKeys:
    """Count the keys in this host's replica that faultline did not create, and name a few."""
    with closing(open_replicas(config, "admin")[0]) as replica:
        all_keys = set(replica.client.keys())  # RedisRaft does not support SCAN
        our_keys = _our_keys(config, replica)

    foreign = sorted(all_keys - our_keys)
    examples = [_quoted(key) for key in foreign[:NAMED_KEYS]]
    return ForeignKeys(count=len(foreign), first=examples)


def _our_keys(config: Config, replica: Replica) -> set[bytes]:
    """Return every key that faultline may have created, including those of deleted jobs."""
    origins_by_job = {spec.name: list(spec.origins) for spec in replica.registry.jobs()}
    origins_by_job |= replica.registry.deleted()

    # A host that joined later can publish a job without being one of its origins.
    hosts_by_job = {job: [*origins, *config.origins] for job, origins in origins_by_job.items()}
    return {name.encode() for name in keys.of_cluster(hosts_by_job)}


def _quoted(key: bytes | str) -> str:
    """Return the start of a key's name in quotes, with unprintable bytes escaped."""
    return repr(key[:NAME_BYTES]).removeprefix("b")


def keep(config: Config, durability: str, wait_seconds: float) -> KeepReply:
    """Save Redis's data in the format required by the new ``durability`` setting.

    Call this before restarting Redis. In append-only mode, Redis ignores checkpoints and starts
    empty if the append-only file is missing, so the running server must write that file first.

    Returns {"kept": False} if Redis is down. Raises Unavailable on timeout.
    """
    was_up = _is_up(config)
    replica = admin_server(config)
    try:
        if durability == "aof":
            _write_append_only_file(replica, wait_seconds)
        else:
            save(replica)
    except Unavailable:
        has_been_up_throughout = was_up and _is_up(config)
        if has_been_up_throughout:
            raise
        # Redis is down and cannot save, or it has just started and its data is still on disk.
        return {"kept": False}
    return {"kept": True}


def _is_up(config: Config) -> bool:
    return check(config)["ping"]


def _write_append_only_file(replica: Replica, wait_seconds: float) -> None:
    replica.client.config_set("appendonly", "yes")
    if not wait_until(lambda: _has_append_only_file(replica), wait_seconds, POLL_SECONDS):
        reason = f"Writing the append-only file timed out after {wait_seconds:g} s."
        raise Unavailable(replica.name, reason)


def convert(
    config: Config, durability: str, server: list[str], user: str, wait_seconds: float
) -> KeepReply:
    """Save Redis's data in the format required by ``durability``, even if Redis is down.

    If Redis is down, it is started temporarily with its previous configuration. With the new
    configuration, it would start empty and eventually overwrite its saved data.

    ``server`` is the previous command line, which is run as ``user``. If Redis does not start, this
    raises Unavailable without changing anything.
    """
    reply = keep(config, durability, wait_seconds)
    if reply["kept"]:
        return reply

    # supervisord may start Redis too. The two servers share a configuration, so one will exit.
    with start_as(user, server) as process:
        try:
            if not wait_until(lambda: _is_up(config), wait_seconds, POLL_SECONDS):
                reason = f"Started `{shlex.join(server)}`, but it did not respond."
                raise Unavailable(config.host, reason)
            return keep(config, durability, wait_seconds)
        finally:
            process.terminate()


def server_command(config: Config, server: str, redis_config: Path) -> list[str]:
    """Return the command that starts Redis as supervisord does, after checking its data files."""
    command = [server, str(redis_config)]
    if config.data is None:
        return command
    return [sys.executable, "-I", "-m", start.__name__, str(config.data / "redis"), *command]


def start_as(user: str, command: list[str]) -> subprocess.Popen[bytes]:
    """Start a server as a system user. It logs to standard error, which shows startup errors."""
    account = pwd.getpwnam(user)
    if user == "root" or account.pw_uid == os.getuid():  # "root" means a single-user cluster
        return subprocess.Popen(command, umask=0o077, stdout=sys.stderr)
    return subprocess.Popen(
        command, user=user, group=account.pw_gid, extra_groups=[], umask=0o077, stdout=sys.stderr
    )


def save(replica: Replica) -> None:
    """Save in the background, because SAVE blocks all clients and makes Redis look dead."""
    if not background_save.save(replica.client).saved:
        raise Unavailable(replica.name, "Redis cannot save its data. See its log for details.")


def _has_append_only_file(replica: Replica) -> bool:
    info = ServerInfo.read(replica.client, "persistence")
    if not info.aof_enabled or info.is_rewrite_pending:
        return False
    return info.aof_last_bgrewrite_status == "ok"


def run_admin_action(path: Path, action: Action) -> int:
    """Run ``action`` with the configuration at ``path``, print its result and return an exit code.

    The result is printed as JSON, and errors go to standard error. The exit code is 0 on success, 1
    if Redis is unreachable or rejects a command, and 2 if the configuration is invalid.
    """
    try:
        reply = action(configuration.load(path))
    except configuration.ConfigError as error:
        print(error, file=sys.stderr)
        return 2
    except Unavailable as error:
        print(error, file=sys.stderr)
        return 1

    print(json.dumps(reply))
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = host_program.parser(
        "wc.cli.redis_admin",
        __doc__,
        "0 success; 1 Redis is not responding",
        "load --config etc/wc.json --wait 10",
    )
    actions = ("check", "load", "keep", "convert", "primary", "restore", "foreign-keys")
    parser.add_argument("action", choices=actions)
    parser.add_argument("--wait", type=float, default=10.0, help="Seconds to wait for Redis.")
    parser.add_argument(
        "--durability",
        default="checkpoint",
        choices=("none", "checkpoint", "aof"),
        help="Durability mode to use after the restart. Applies to `keep` and `convert`.",
    )
    parser.add_argument(
        "--redis-config",
        type=Path,
        help="Path to redis.conf. For `convert`, pass the file that Redis last ran with.",
    )
    parser.add_argument("--user", help="System user to run Redis as during `convert`.")
    parser.add_argument("--server", default="redis-server", help="Redis executable for `convert`.")
    return parser


def main(argv: list[str] | None = None) -> int:
    options = _parser().parse_args(argv)
    actions: dict[str, Action] = {
        "check": lambda config: check(config, options.redis_config),
        "restore": lambda config: restore(config, options.redis_config),
        "primary": primary,
        "foreign-keys": foreign_keys,
        "load": lambda config: load(config, options.wait),
        "keep": lambda config: keep(config, options.durability, options.wait),
        "convert": lambda config: convert(
            config,
            options.durability,
            server_command(config, options.server, options.redis_config),
            options.user,
            options.wait,
        ),
    }
    return run_admin_action(options.config, actions[options.action])


if __name__ == "__main__":
    gc.freeze()  # skip redis-py's modules in later collections, especially the one at exit
    sys.exit(main())
