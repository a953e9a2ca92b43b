"""Three servers and three Sentinels on loopback, started as provisioning has them started."""

from __future__ import annotations

import hashlib
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import redis

from provision.host import redis_users, templates
from tests.wc.support.cluster import REPOSITORY, SECONDS, Cluster, Node, Port, eventually

SERVICE = "test"


class SentinelCluster(Cluster):
    """Hosts h1, h2, h3 with a server and a Sentinel each: one replica, by the name of h1. What was
    killed is started again, as by supervisord. A server that is silent for ``down_after`` seconds
    is taken for gone, and all waits are in proportion."""

    def __init__(self, folder: Path, down_after: float = 2.0, **options: Any) -> None:
        self.down_after = down_after
        self.peer = secrets.token_hex(12)
        self.sentinel_ports = [Port() for _ in range(3)]
        self.sentinels: list[subprocess.Popen[bytes]] = []
        self._supervised = threading.Event()
        #: Who is not started again.
        self.held: set[Node] = set()
        super().__init__(folder, 3, write_quorum=2, replication="wait", **options)

    def _write(self, node: Node) -> None:
        super()._write(node)
        place = node.folder
        (place / "sentinel").mkdir(mode=0o700)
        (place / "peer.secret").write_text(self.peer)
        hashes = {u: hashlib.sha256(w.encode()).hexdigest() for u, w in self.passwords.items()}
        hashes["peer"] = hashlib.sha256(self.peer.encode()).hexdigest()
        said = subprocess.check_output(["redis-server", "--version"], text=True)
        match = re.search(r"v=(\d+)\.(\d+)\.(\d+)", said)
        assert match
        version = tuple(int(part) for part in match.groups())
        users = ("driver", "worker", "reader", "peer")
        number = self.nodes.index(node)
        values = {
            "cluster": SERVICE, "host": node.name, "address": "127.0.0.1", "folder": str(place),
            "port": node.port, "sentinel_port": self.sentinel_ports[number].number, "servers": 3,
            "durability": "aof", "aof_fsync": "everysec", "max_memory": 0, "replication": "wait",
            "down_after": self.down_after, "tls": False,
            "hashes": hashes | {"reader": hashes["admin"]},
            "commands": {u: redis_users.commands(u, version, "wait") for u in users},
        }  # fmt: skip
        (place / "etc").mkdir()
        (place / "redis").mkdir()
        for name in ("redis.conf", "users.acl", "sentinel.conf", "sentinel.acl"):
            (place / "etc" / name).write_bytes(templates.render(name, values))
        setup = {
            "service": SERVICE, "host": node.name, "etc": str(place / "etc"), "quorum": 2,
            "work": str(place / "sentinel"), "data": str(place / "redis"),
            "secret": str(place / "peer.secret"), "down_after": self.down_after,
        }  # fmt: skip
        members = self.members()
        setup |= {key: members[key] for key in ("servers", "sentinels")}
        (place / "servers.json").write_text(json.dumps(setup))

    def members(self) -> dict[str, Any]:
        servers = self.addresses()
        ports = zip(servers, self.sentinel_ports, strict=True)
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

    def begin(self, node: Node, program: str) -> subprocess.Popen[bytes]:
        module = "wc.backends.sentinel.start"
        with (node.folder / f"{program}.log").open("ab") as log:
            return subprocess.Popen(
                [sys.executable, "-m", module, program, "--config", f"{node.folder}/servers.json"],
                cwd=REPOSITORY,
                # The Sentinel runs a program of ours from another folder.
                env=os.environ | {"PYTHONPATH": str(REPOSITORY)},
                stdout=log,
                stderr=subprocess.STDOUT,
            )

    def __enter__(self) -> SentinelCluster:
        for node in self.nodes:
            self.sentinels.append(self.begin(node, "sentinel"))
            node.server = self.begin(node, "redis")
        self._thread = threading.Thread(target=self._supervise, daemon=True)
        self._thread.start()
        for node in self.nodes:
            self.load(node)
        return self

    def __exit__(self, *_: object) -> None:
        self._supervised.set()
        self._thread.join()
        for process in self.sentinels:
            process.kill()
            process.wait()
        for node in self.nodes:
            for process in (*node.processes, *([node.server] if node.server else [])):
                process.kill()
                process.wait()
            node.reserved.release()
        for port in self.sentinel_ports:
            port.release()

    def _supervise(self) -> None:
        while not self._supervised.wait(0.1):
            for node in self.nodes:
                dead = node.server is not None and node.server.poll() is not None
                if dead and node not in self.held:
                    node.server = self.begin(node, "redis")

    def sentinel_views(self) -> list[dict[str, Any]]:
        """Return what each Sentinel reports about the primary."""
        views = []
        for port in self.sentinel_ports:
            with redis.Redis(
                port=port.number, username="peer", password=self.peer, protocol=2
            ) as client:
                views.append(client.sentinel_masters()[SERVICE])
        return views

    def primary(self) -> Node:
        """Return the server that most Sentinels consider the primary."""
        named = [view["port"] for view in self.sentinel_views()]
        return next(n for n in self.nodes if n.port == max(set(named), key=named.count))

    def others(self, primary: Node) -> list[Node]:
        return [node for node in self.nodes if node is not primary]

    def settled(self, seconds: float = SECONDS) -> Node:
        """Return the primary, once both replicas follow it and all Sentinels consider it healthy.

        Sentinels reconnect only once per second, so they may still mark a server as down, or
        replace it, after its replicas have synchronized.
        """

        def check() -> Node | None:
            try:
                primary = self.primary()
                info: Any = self.client(primary.name).info("replication")
                views = {(view["port"], view["flags"]) for view in self.sentinel_views()}
            except redis.RedisError:
                return None
            online = sum(info.get(f"slave{i}", {}).get("state") == "online" for i in range(2))
            is_healthy = views == {(primary.port, "master")}
            return primary if info["role"] == "master" and online == 2 and is_healthy else None

        found: Node = eventually(check, "a primary with two replicas", seconds)
        return found

    def delete_files(self, node: Node) -> None:
        """Of a server that was killed, and is not started again before. One that still lives could
        begin to write its log anew, with half of its files, which none can read."""
        assert node.server is not None
        node.server.wait()
        shutil.rmtree(node.folder / "redis/appendonlydir")

    def wait_for_counts(self, job: str, expected: dict[str, int]) -> None:
        """Until the primary has these counts of a job that has ended. On a busy machine Sentinels
        may replace a primary just then, and with it go its last writes: the driver, which must
        live, publishes them again."""

        def published() -> bool:
            try:
                return self.counts_of(job, [self.settled().name]) == [expected]
            except redis.RedisError:
                return False

        eventually(published, f"the right counts of {job}")

    def keys(self, node: Node) -> int:
        """How many keys a server has; -1 while it does not answer."""
        try:
            return int(self.client(node.name).dbsize())  # type: ignore[arg-type]
        except redis.RedisError:
            return -1


def signal_server(node: Node, number: signal.Signals) -> None:
    assert node.server is not None
    node.server.send_signal(number)
