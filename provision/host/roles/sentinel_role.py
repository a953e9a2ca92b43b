"""A Redis server with a Sentinel beside it, for `replication = "wait"`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from provision.host import operations
from provision.host.facts import Facts
from provision.host.installation import config_files
from provision.host.installation.config_files import render
from provision.host.operations import Action, Command
from provision.host.roles.host_context import reload_if_running
from provision.host.roles.host_role import TemplateValues
from provision.host.roles.redis_role import RedisRole
from provision.host.supervisord.supervision import REDIS, SENTINEL


class SentinelRole(RedisRole):
    """Everything in `RedisRole`, plus Sentinel's port, directory and files."""

    @property
    def _new_cluster_marker(self) -> str:
        """The file that lets the first primary start before the other servers are up."""
        return f"{self.folder}/etc/new-cluster"

    def check_requirements(self, facts: Facts) -> Iterator[Action]:
        yield from super().check_requirements(facts)

        port = self.inventory.redis.sentinel_port
        yield from operations.port_is_free(facts, self.folder, port, "sentinel_port")

    def create_directories(self, facts: Facts) -> Iterator[Action]:
        # The files that Redis and Sentinel write here contain a password.
        path = f"{self.folder}/sentinel"
        user = self.inventory.redis_user
        notify = reload_if_running(facts, SENTINEL)
        return operations.directory(facts, path, user, user, 0o700, notify=notify)

    def template_values(self, facts: Facts) -> TemplateValues:
        return super().template_values(facts) | {
            "sentinel_port": self.inventory.redis.sentinel_port,
            "servers": len(self.inventory.redis_hosts),
            "down_after": config_files.DOWN_AFTER_SECONDS,
        }

    def configure(self, facts: Facts, values: TemplateValues) -> Iterator[Action]:
        """Configure Redis, Sentinel and the launcher that starts both of them."""
        yield from super().configure(facts, values)

        launcher = config_files.servers_json(self.inventory, self.host, facts.server)
        yield from self.write_file(facts, "servers.json", launcher, notify=(REDIS, SENTINEL))

        settings = render("sentinel.conf", values)
        yield from self.write_file(facts, "sentinel.conf", settings, notify=(SENTINEL,))

        users = render("sentinel.acl", values)
        yield from self.write_file(facts, "sentinel.acl", users, secret=True, notify=(SENTINEL,))

    def prepare_to_start(self, facts: Facts, values: TemplateValues) -> Iterator[Action]:
        is_first_primary = self.context.is_new_cluster and self.host in self.inventory.origins
        if is_first_primary:
            yield from operations.file(facts, self._new_cluster_marker, b"")

    def load_library(self) -> Command:
        """Load the library, and remove the marker of a new cluster even if that fails."""
        load = super().load_library()
        remove_marker = f"trap 'rm -f {self._new_cluster_marker}' EXIT"
        return replace(load, command=f"{remove_marker}; {load.command}")
