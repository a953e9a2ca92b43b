"""Set up this host's Redis server and preserve its data across restarts.

Run this as root, because only root can read the admin password. The result is printed as JSON.
"""

from __future__ import annotations

import gc
import json
import os
import pwd
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from faultline_common.waiting import wait_until
from wc.backends.modes import admin_server, open_replicas, own_server
from wc.backends.redis import background_save, keys, running_settings
from wc.backends.redis.replica import USERS_CHANGED, Replica
from wc.crdt.library import loaded_version
from wc.errors import Unavailable
from wc.host import config as configuration
from wc.host import host_program
from wc.host.config import Config
from wc.protocol.holdings import ForeignKeys
from wc.protocol.replies import has_sentinel_majority

POLL_SECONDS = 0.05


def check(config: Config, redis_config: Path | None = None) -> dict[str, Any]:
    """Report whether Redis is responding, and which library version is loaded.

    If ``redis_config`` is given, also list the settings and users that were changed at run time.
    """
    replica = admin_server(config)
    answer: dict[str, Any] = {"ping": False, "library": None, "needed": replica.library.version}
    try:
        answer["library"] = loaded_version(replica.client)
        answer["ping"] = True
        if redis_config:
            run = running_settings.transaction_on(replica.client)
            answer["changed"] = running_settings.changed(run, redis_config)
    except Unavailable as error:
        answer["error"] = str(error)
        if USERS_CHANGED in error.reason:
            answer |= {"ping": False, "changed": ["user admin"]}
    finally:
        replica.close()
    return answer


def load(config: Config, wait_seconds: float) -> dict[str, Any]:
    """Load and save the function library, unless Redis already has this version.

    A read-only server receives the library from its primary. Raises Unavailable if the library is
    still missing from the local server after ``wait_seconds``.
    """
    deadline, changed = time.monotonic() + wait_seconds, False
    while True:
        # Use a new client each time, so that its circuit breaker does not delay the retry.
        replica = own_server(config, "admin")  # over TCP, which also tests the certificates
        try:
            if replica.library.load(replica.client):
                changed = True
                _save(replica)
            return {"changed": changed, "library": replica.library.version}
        except Unavailable as error:
            # Ignore the deadline while Redis is still loading its data.
            if time.monotonic() > deadline and "LOADING" not in error.reason:
                raise
            if "READONLY" in error.reason:
                with suppress(Unavailable), closing(open_replicas(config, "admin")[0]) as primary:
                    changed |= primary.library.load(primary.client)
        finally:
            replica.close()  # otherwise, its circuit breaker would keep probing
        time.sleep(POLL_SECONDS)


def restore(config: Config, redis_config: Path) -> dict[str, Any]:
    """Reset Redis's settings and users to match its configuration files."""
    return {"restored": running_settings.restore(admin_server(config).client, redis_config)}


def primary(config: Config) -> dict[str, Any]:
    """Return the host that runs the Sentinel primary or Raft leader.

    "minority" is true if this host reaches so few Sentinels that it may have missed a failover.
    Raises Unavailable if there is currently none.
    """
    replica = open_replicas(config, "admin")[0]
    if config.replication == "raft" and (cluster := replica.server().raft):
        return {"primary": cluster["leader"]}
    servers = replica.servers()
    for server in servers:
        if server["role"] == "primary":
            return {"primary": server["host"], "minority": not has_sentinel_majority(servers)}
    raise Unavailable(config.host, "There is currently no primary server.")


def foreign_keys(config: Config) -> ForeignKeys:
    """Count the keys in this host's replica that faultline did not create, and name a few."""
    with closing(open_replicas(config, "admin")[0]) as replica:
        names: Any = replica.client.keys()  # RedisRaft does not support SCAN
        jobs = {spec.name: list(spec.origins) for spec in replica.registry.jobs()}
        jobs |= replica.registry.deleted()
    # A host that joined later can publish a job without being one of its origins.
    hosts_by_job = {job: [*origins, *config.origins] for job, origins in jobs.items()}
    ours = {name.encode() for name in keys.of_cluster(hosts_by_job)}
    foreign = sorted(set(names) - ours)
    first = [repr(name[:60]).removeprefix("b") for name in foreign[:3]]
    return ForeignKeys(count=len(foreign), first=first, is_exact=True)


def keep(config: Config, durability: str, wait_seconds: float) -> dict[str, Any]:
    """Save Redis's data in the format required by the new ``durability`` setting.

    Call this before restarting Redis. In append-only mode, Redis ignores checkpoints and starts
    empty if the append-only file is missing, so the running server must write that file first.

    Returns {"kept": False} if Redis is down. Raises Unavailable on timeout.
    """
    if config.tls and not check(config)["ping"]:
        # A server that is too old to have a Unix socket predates TLS too, so try without it.
        plain = replace(config, tls=None)
        config = plain if check(plain)["ping"] else config
    # If Redis comes up after this check, all of its data is already on disk.
    was_up = check(config)["ping"]
    replica = admin_server(config)
    try:
        if durability == "aof":
            replica.client.config_set("appendonly", "yes")
            if not wait_until(lambda: _has_append_only_file(replica), wait_seconds, POLL_SECONDS):
                reason = f"Writing the append-only file timed out after {wait_seconds:g} s."
                raise Unavailable(replica.name, reason)
        else:
            _save(replica)
    except Unavailable:
        if was_up and check(config)["ping"]:
            raise
        return {"kept": False}
    return {"kept": True}


def convert(
    config: Config, durability: str, server: list[str], user: str, wait_seconds: float
) -> dict[str, Any]:
    """Save Redis's data in the format required by ``durability``, even if Redis is down.

    If Redis is down, it is started temporarily with its previous configuration. With the new
    configuration, it would start empty and eventually overwrite its saved data.

    ``server`` is the previous command line, which is run as ``user``. If Redis does not start, this
    raises Unavailable without changing anything.
    """
    answer = keep(config, durability, wait_seconds)
    if answer["kept"]:
        return answer
    entry = pwd.getpwnam(user)
    other: dict[str, Any] = {"user": user, "group": entry.pw_gid, "extra_groups": []}
    if user == "root" or entry.pw_uid == os.getuid():  # "root" means a single-user cluster
        other = {}
    # Send the output to standard error, so that the user can see startup errors.
    with subprocess.Popen(server, **other, umask=0o077, stdout=sys.stderr) as process:
        try:
            # If supervisord also starts Redis, both use the same configuration and one exits.
            if not wait_until(lambda: check(config)["ping"], wait_seconds, POLL_SECONDS):
                reason = f"Started `{shlex.join(server)}`, but it did not respond."
                raise Unavailable(config.host, reason)
            return keep(config, durability, wait_seconds)
        finally:
            process.terminate()


def _save(replica: Replica) -> None:
    """Save in the background, because SAVE blocks all clients and makes Redis look dead."""
    if not background_save.save(replica.client).saved:
        raise Unavailable(replica.name, "Redis cannot save its data. See its log for details.")


def _has_append_only_file(replica: Replica) -> bool:
    info: Any = replica.client.info("persistence")
    busy = info["aof_rewrite_in_progress"] or info["aof_rewrite_scheduled"]
    return bool(info["aof_enabled"]) and not busy and info["aof_last_bgrewrite_status"] == "ok"


def run_admin_action(path: Path, action: Callable[[Config], dict[str, Any]]) -> int:
    """Run ``action`` with the configuration at ``path``, print its result and return an exit code.

    The result is printed as JSON, and errors go to standard error. The exit code is 0 on success, 1
    if Redis is unreachable or rejects a command, and 2 if the configuration is invalid.
    """
    try:
        answer = action(configuration.load(path))
    except configuration.ConfigError as error:
        print(error, file=sys.stderr)
        return 2
    except Unavailable as error:
        print(error, file=sys.stderr)
        return 1
    print(json.dumps(answer))
    return 0


def main(argv: list[str] | None = None) -> int:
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
    options = parser.parse_args(argv)
    server = [options.server, str(options.redis_config)]
    durability, wait, redis_config = options.durability, options.wait, options.redis_config
    calls: dict[str, Callable[[Config], dict[str, Any]]] = {
        "check": lambda config: check(config, redis_config),
        "restore": lambda config: restore(config, redis_config),
        "primary": primary,
        "foreign-keys": lambda config: dict(foreign_keys(config)),
        "load": lambda config: load(config, wait),
        "keep": lambda config: keep(config, durability, wait),
        "convert": lambda config: convert(config, durability, server, options.user, wait),
    }
    return run_admin_action(options.config, calls[options.action])


if __name__ == "__main__":
    gc.freeze()  # skip redis-py's modules in later collections, especially the one at exit
    sys.exit(main())
