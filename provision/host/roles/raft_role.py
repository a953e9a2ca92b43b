"""A Redis server with the RedisRaft module, for `replication = "raft"`.

The module keeps its own log, so provisioning never saves, converts or moves this server's data.
"""

from __future__ import annotations

from collections.abc import Iterator

from provision.agent.data_files import ExplainFailure
from provision.host.facts import Facts
from provision.host.installation import raft_files
from provision.host.installation.config_files import render
from provision.host.operations import Action, Command
from provision.host.probes import server_commands
from provision.host.roles.host_role import TemplateValues
from provision.host.roles.redis_role import NO_CONVERSION, RedisRole
from provision.host.supervisord.supervision import DO_NOTHING, REDIS
from provision.software import raft

#: How long Raft nodes wait for each other, in seconds. They are provisioned in parallel.
JOIN_SECONDS = 120


class RaftRole(RedisRole):
    """Like `RedisRole`, except that the server is a Raft node, which must join its cluster."""

    def save_command(self) -> str:
        return DO_NOTHING

    def install_server(self, facts: Facts) -> Iterator[Action]:
        return raft_files.install(facts, self.inventory, self.host)

    def template_values(self, facts: Facts) -> TemplateValues:
        paths = server_commands.raft_paths(self.inventory, self.host)
        return super().template_values(facts) | {
            "raft_module": paths[raft.MODULE],
            "peer_password": self.context.passwords["peer"].read().decode(),
        }

    def server_path(self, facts: Facts) -> str:
        if not server_commands.copied_raft_files(self.inventory):
            return facts.server
        # In a dry run, the copy is not there yet, so the facts do not have its path.
        return server_commands.raft_paths(self.inventory, self.host)[raft.SERVER]

    def configure(self, facts: Facts, values: TemplateValues) -> Iterator[Action]:
        yield NO_CONVERSION
        # With Raft, redis.conf is a secret too, because it contains the peers' password.
        for name in ("redis.conf", "users.acl"):
            yield from self.write_file(facts, name, render(name, values), secret=True)

    def has_damaged_data(self, facts: Facts) -> bool:
        return False

    def load_library(self) -> Command:
        load = server_commands.admin_command(self.inventory, self.host, "load")
        return Command(
            "join the Raft cluster and load its function library",
            f"{load} --wait {JOIN_SECONDS}",
            diagnosis=ExplainFailure(program=REDIS),
        )
