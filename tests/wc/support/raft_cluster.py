"""Clusters for testing Raft mode, with real RedisRaft nodes or with plain Redis in their place."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from provision.software import raft
from tests.runner.machine import skip_deliberately
from tests.wc.support.cluster import SECONDS, Cluster, Node, rules
from wc.backends.raft.nodes import for_raft
from wc.backends.raft.raft_replica import RaftReplica
from wc.backends.redis import functions
from wc.cli import raft_admin
from wc.host import config

SERVER, MODULE = "FAULTLINE_RAFT_SERVER", "FAULTLINE_RAFT_MODULE"


def raft_files() -> tuple[str, str] | None:
    """Return the server and module from the variables or from `fab install-raft`, if both exist."""
    server = os.environ.get(SERVER) or str(raft.path(raft.SERVER))
    module = os.environ.get(MODULE) or str(raft.path(raft.MODULE))
    is_named = SERVER in os.environ or MODULE in os.environ  # a wrong path must fail the tests
    return (server, module) if is_named or all(map(os.path.exists, (server, module))) else None


def raft_settings() -> dict[str, str]:
    """Return the [redis] table for a Raft cluster that uses the same files as `raft_files`."""
    named = {"raft_server": os.environ.get(SERVER), "raft_module": os.environ.get(MODULE)}
    return {"replication": "raft"} | {key: path for key, path in named.items() if path}


def require_raft() -> tuple[str, str]:
    """Return the server and module. Skip the test without them, since we cannot ship RedisRaft."""
    return raft_files() or skip_deliberately("needs RedisRaft (see `fab help install-raft`)")


class SortedSets(Cluster):
    """Three independent Redis servers that use Raft mode's function library."""

    library = functions.SORTED_SETS

    def words(self, command: Sequence[Any]) -> Sequence[Any]:
        return for_raft(command, time.time)

    def rules(self, user: str) -> str:
        return plain_rules(user)

    def load(self, node: Node) -> None:
        client = self.client(node.name)
        self.library.load(client)
        client.close()


def plain_rules(user: str) -> str:
    """Return Raft mode's ACL rules without the module's commands, which plain Redis rejects."""
    return " ".join(rule for rule in rules(user, "raft").split() if not rule.startswith("+raft"))


class PlainRaft(Cluster):
    """A single plain Redis server, which the Raft client treats as the leader."""

    def __init__(self, folder: Path, nodes: int = 1, **options: Any) -> None:
        super().__init__(folder, nodes, **options)

    def rules(self, user: str) -> str:
        return plain_rules(user)

    def members(self) -> dict[str, Any]:
        addresses = self.addresses()
        return {
            "replication": "raft",
            "replicas": addresses[:1],
            "servers": addresses,
            "origins": [node.name for node in self.origins],
        }

    @property
    def origins(self) -> list[Node]:
        return self.nodes[:1]

    def replica(self, user: str = "driver") -> RaftReplica:
        replica = self.replicas(user=user).all[0]
        assert isinstance(replica, RaftReplica)
        return replica

    def load(self, node: Node) -> None:
        replica = self.replica("admin")
        replica.library.load(replica.client)
        replica.close()

    def counts_of(self, job: str, names: list[str]) -> list[dict[str, int]]:
        return [dict(self.replica().job(job).published_top(0)) for _ in names]  # type: ignore[misc]


class RaftCluster(PlainRaft):
    """Three RedisRaft nodes. A test is skipped unless RedisRaft is installed."""

    def __init__(self, folder: Path, nodes: int = 3, **options: Any) -> None:
        self.server, self.module = require_raft()
        self.password = os.urandom(12).hex()
        super().__init__(folder, nodes, **options)
        for node in self.nodes:
            node.program = self.server

    def rules(self, user: str) -> str:
        return rules(user, "raft", self.server)

    def redis_conf(self, node: Node) -> str:
        acl = node.folder / "users.acl"
        if "user peer" not in acl.read_text():
            acl.write_text(
                acl.read_text() + f"user peer on >{self.password} {self.rules('peer')}\n"
            )
        return super().redis_conf(node) + (
            f"databases 1\ndbfilename raft.rdb\nloadmodule {self.module}\n"
            f"raft.addr 127.0.0.1:{node.port}\nraft.log-filename raftlog.db\nraft.log-fsync yes\n"
            "raft.election-timeout 500\nraft.request-timeout 100\nraft.periodic-interval 50\n"
            f"raft.cluster-user peer\nraft.cluster-password {self.password}\n"
        )

    def load(self, node: Node) -> None:
        raft_admin.load(config.load(node.config_path), SECONDS)
