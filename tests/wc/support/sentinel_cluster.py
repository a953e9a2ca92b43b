"""Three Redis servers and three Sentinels on loopback, with the provisioned configuration."""

from __future__ import annotations

import hashlib
import json
import os
import secrets
import shutil
import subprocess
from functools import cache
from pathlib import Path
from typing import Any
from unittest import mock

import redis

from faultline_common.files import atomic_file
from faultline_common.files.file_locks import locked
from provision.host import redis_users
from provision.host.installation import config_files
from tests.support import forked
from tests.wc.support.cluster import REPOSITORY, Cluster, Node, Port, eventually

SERVICE = "test"
#: A timeout that never expires during a test, in seconds.
NEVER = 600.0
#: How long a server must be silent before `fail_over` treats it as down, in seconds.
DOWN_AFTER = 0.3


class SentinelCluster(Cluster):
    """Hosts h1, h2 and h3, whose servers together form a single replica named h1.

    The Sentinels only start a failover inside `fail_over`, so a busy machine cannot cause one.
    A server that has been killed stays down until the test restarts it.
    """

    def __init__(self, folder: Path, **options: Any) -> None:
        self.peer_password = secrets.token_hex(12)
        self._ports = [Port() for _ in range(3)]
        self._sentinel_processes: list[forked.Daemon] = []
        super().__init__(folder, 3, write_quorum=2, replication="wait", **options)
        login = {"username": "peer", "password": self.peer_password, "driver_info": None}
        self.sentinels = [
            redis.Redis("127.0.0.1", p.number, protocol=2, **login) for p in self._ports
        ]

    def _write(self, node: Node) -> None:
        super()._write(node)
        folder = node.folder
        (folder / "sentinel").mkdir(mode=0o700)
        (folder / "peer.secret").write_text(self.peer_password)
        passwords = self.passwords | {"peer": self.peer_password}
        hashes = {
            user: hashlib.sha256(text.encode()).hexdigest() for user, text in passwords.items()
        }
        users = ("driver", "worker", "reader", "peer")
        sentinel_port = self._ports[self.nodes.index(node)].number
        values = {
            "cluster": SERVICE, "host": node.name, "address": "127.0.0.1", "folder": str(folder),
            "port": node.port, "sentinel_port": sentinel_port, "servers": 3,
            "durability": "aof", "aof_fsync": "everysec", "max_memory": 0, "replication": "wait",
            "down_after": NEVER, "tls": False, "redis_settings": (),
            "hashes": hashes | {"reader": hashes["admin"]},
            "commands": {u: redis_users.commands(u, _redis_version(), "wait") for u in users},
        }  # fmt: skip
        (folder / "etc").mkdir()
        (folder / "redis").mkdir()
        for name in ("redis.conf", "users.acl", "sentinel.conf", "sentinel.acl"):
            (folder / "etc" / name).write_bytes(config_files.render(name, values))
        self.write_setup(node)

    def write_setup(self, node: Node, down_after: float = NEVER) -> Path:
        """Write a host's servers.json, which tells our scripts the Sentinels' ``down_after``."""
        folder, members = node.folder, self.members()
        setup = {
            "service": SERVICE, "host": node.name, "etc": str(folder / "etc"), "quorum": 2,
            "work": str(folder / "sentinel"), "data": str(folder / "redis"),
            "secret": str(folder / "peer.secret"), "down_after": down_after,
            "servers": members["servers"], "sentinels": members["sentinels"],
        }  # fmt: skip
        atomic_file.write(folder / "servers.json", json.dumps(setup))
        return folder / "servers.json"

    def members(self) -> dict[str, Any]:
        servers = self.addresses()
        ports = zip(servers, self._ports, strict=True)
        sentinels = [server | {"port": port.number} for server, port in ports]
        return {
            "replicas": servers[:1],
            "origins": ["h1"],
            "servers": servers,
            "sentinels": sentinels,
        }

    @property
    def origins(self) -> list[Node]:
        return self.nodes[:1]

    def __enter__(self) -> SentinelCluster:
        try:
            self._sentinel_processes = [self._start(node, "sentinel") for node in self.nodes]
            self.restart(*self.nodes)
            primary, *replicas = self.wait_until_healthy()
            for node in (*replicas, primary):
                self.load(node)
            # By default, a Sentinel takes up to 10 s to notice a change in a replica's state.
            self.sentinels[0].execute_command("SENTINEL", "DEBUG", "info-period", 1000)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._sentinel_processes:
            process.kill()
            process.wait()
        for client, port in zip(self.sentinels, self._ports, strict=True):
            client.close()
            port.release()
        super().__exit__()

    def _start(self, node: Node, program: str) -> Any:
        arguments = [program, "--config", f"{node.folder}/servers.json"]
        log = node.folder / f"{program}.log"
        log.write_text("")
        # Sentinel runs our notification script from another directory.
        with mock.patch.dict(os.environ, PYTHONPATH=str(REPOSITORY)):
            return forked.Daemon("wc.backends.sentinel.start", arguments, log)

    def restart(self, *nodes: Node) -> None:
        """Start these servers as supervisord would, each with an empty log."""
        for node in nodes:
            self.write_setup(node)
            node.server = self._start(node, "redis")

    def wipe(self, node: Node) -> None:
        """Delete the data of a server that has been killed."""
        assert node.server is None
        with locked(node.folder / "redis"):  # wait for the last checksum, which may create a file
            shutil.rmtree(node.folder / "redis/appendonlydir")

    def wait_for_log(self, node: Node, text: str) -> None:
        """Wait until a server has logged this text since it was last started."""
        log = node.folder / "redis.log"
        eventually(lambda: text in log.read_text(), f"{node.name} logs {text!r}")

    def primary(self) -> Node:
        """Return the primary, according to h1's Sentinel."""
        port = self.sentinels[0].sentinel_master(SERVICE)["port"]
        return next(node for node in self.nodes if node.port == port)

    def wait_until_healthy(self) -> list[Node]:
        """Wait until every server has saved the primary's data and every Sentinel is connected.

        Returns the primary, followed by the two replicas.
        """

        return eventually(self._healthy_nodes, "there is a primary with two replicas")

    def _healthy_nodes(self) -> list[Node]:
        try:
            primary = self.primary()
            replicas = [node for node in self.nodes if node is not primary]
            views = [sentinel.sentinel_master(SERVICE) for sentinel in self.sentinels]
            infos = [self.client(node.name).info() for node in (primary, *replicas)]
        except redis.RedisError:
            return []
        unsaved = ("aof_buffer_length", "aof_rewrite_in_progress", "aof_rewrite_scheduled")
        is_healthy = (
            all((view["port"], view["flags"]) == (primary.port, "master") for view in views)
            and infos[0].get("min_slaves_good_slaves") == 2
            and all(info.get("master_link_status") == "up" for info in infos[1:])
            and all(info.get("slave_priority") for info in infos[1:])
            and all(info["master_repl_offset"] >= infos[0]["master_repl_offset"] for info in infos)
            and not any(info.get(field) for info in infos for field in unsaved)
        )
        return [primary, *replicas] if is_healthy else []

    def fail_over(self) -> Node:
        """Let h1's Sentinel replace the dead primary, and return the new primary.

        The other Sentinels only vote, so the election cannot end in a tie.
        """
        old = self.primary()
        self.write_setup(self.nodes[0], DOWN_AFTER)  # the notification script reads this file
        self._configure_sentinel(DOWN_AFTER, quorum=1)
        try:
            eventually(lambda: self.primary() is not old, "a replica is promoted")
        finally:
            self._configure_sentinel(NEVER, quorum=2)
        return self.primary()

    def _configure_sentinel(self, down_after: float, quorum: int) -> None:
        # The timeout stays short, because Sentinel also waits that long before it reconfigures a
        # replica that seemed to be down during the failover.
        self.sentinels[0].execute_command(
            *("SENTINEL", "SET", SERVICE, "quorum", quorum),
            *("failover-timeout", 1500),
            *("down-after-milliseconds", int(1000 * down_after)),
        )


@cache
def _redis_version() -> tuple[int, ...]:
    text = subprocess.check_output(["redis-server", "--version"], text=True)
    return tuple(map(int, text.partition(" v=")[2].split()[0].split(".")))
