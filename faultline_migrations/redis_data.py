"""Convert the data of a stopped host's Redis, by running the server just for that purpose.

The server has no TCP port meanwhile, so no other host can see data that is only half converted. A
Raft node has to reach its peers instead, but every host of a Raft cluster converts the same data
before it starts its programs.
"""

from __future__ import annotations

import json
import subprocess
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from faultline_common.waiting import Deadline
from faultline_migrations.manifests import upgrade_packed_manifest
from faultline_migrations.specs import upgrade_spec
from faultline_migrations.state_files import upgrade_window
from wc.backends.modes import open_replicas
from wc.backends.redis import keys
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.replica import Replica, local_server
from wc.backends.redis.server_info import ServerInfo
from wc.cli import raft_admin, redis_admin
from wc.crdt.library import loaded_version
from wc.errors import Unavailable
from wc.host.config import Config
from wc.jobs.spec import JobSpec

#: How long Redis may take to respond, not counting the time to load its data.
WAIT_SECONDS = 120
POLL_SECONDS = 0.05
#: The settings of a server that nobody else can reach, and that only saves when it is told to.
OFFLINE = (
    "--port", "0", "--tls-port", "0", "--save", "", "--appendfsync", "always",
    "--maxmemory", "0", "--min-replicas-to-write", "0",
)  # fmt: skip


def upgrade_redis(config: Config, folder: Path, server: str, user: str) -> None:
    """Run ``server`` as ``user``, and convert and save its data. Raises Unavailable on failure."""
    command = redis_admin.server_command(config, server, folder / "etc/redis.conf")
    if config.replication != "raft":
        command += OFFLINE

    with redis_admin.start_as(user, command) as process:
        try:
            _convert_when_ready(config, folder, process)
        finally:
            process.terminate()


def _convert_when_ready(config: Config, folder: Path, process: subprocess.Popen[bytes]) -> None:
    deadline = Deadline(WAIT_SECONDS)
    while process.poll() is None:
        try:
            if config.replication == "raft":
                _convert_raft_cluster(config)
            else:
                _convert_server(config, folder / "redis/reader.sock")
        except Unavailable as error:
            if redis_admin.should_give_up(error, deadline):
                raise
            time.sleep(POLL_SECONDS)
        else:
            return
    raise Unavailable(config.host, f"Redis exited with code {process.returncode}.")


def _convert_raft_cluster(config: Config) -> None:
    raft_admin.load(config, wait_seconds=0)
    with closing(open_replicas(config, "admin")[0]) as replica:
        _convert_jobs(replica)


def _convert_server(config: Config, socket: Path) -> None:
    with closing(local_server(config.host, socket, "admin", config.password("admin"))) as replica:
        # An empty server must stay empty, or Sentinel could take it for one that has the data.
        if loaded_version(replica.client):
            replica.library.load(replica.client)
        _convert_jobs(replica)

        if not ServerInfo.read(replica.client, "persistence").aof_enabled:
            redis_admin.save(replica)


def _convert_jobs(replica: Replica) -> None:
    client: Any = replica.client  # redis-py's types do not know that our replies are bytes
    for name, text in client.hgetall(keys.REGISTRY).items():
        with suppress(ValueError):  # `fab status` reports a damaged specification
            upgraded = upgrade_spec(text)
            if upgraded.encode() != text:
                client.hset(keys.REGISTRY, name, upgraded)

    for spec in replica.registry.jobs():
        _convert_manifests(client, spec)
        _convert_windows(client, spec)
        _add_extent(client, spec)


def _convert_manifests(client: Any, spec: JobSpec) -> None:
    key = JobKeys(spec.name).files
    for origin in spec.origins:
        packed = client.hget(key, origin)
        if packed and (upgraded := upgrade_packed_manifest(packed)) != packed:
            client.hset(key, origin, upgraded)


def _convert_windows(client: Any, spec: JobSpec) -> None:
    key = JobKeys(spec.name).windows
    for number, text in client.hgetall(key).items():
        window = json.loads(text)
        if (upgraded := upgrade_window(window)) != window:
            client.hset(key, number, json.dumps(upgraded))


def _add_extent(client: Any, spec: JobSpec) -> None:
    """Record that a result of e404f22 is whole, because that release published every word."""
    job_keys = JobKeys(spec.name)
    state = client.get(job_keys.published)
    if state is None or spec.publish or client.exists(job_keys.extent):
        return

    words = client.zcard(job_keys.counts)
    extent = {"state": state, "words": words, "distinct": words, "limit": 0}
    client.hset(job_keys.extent, mapping=extent)
