"""A host's Redis server, or the lack of one.

Every host has exactly one Redis role: one of the two here, `SentinelRole` or `RaftRole`.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import replace

from provision.agent.data_files import ExplainFailure
from provision.host import layout, operations, redis_users
from provision.host.facts import Facts
from provision.host.installation.config_files import render
from provision.host.operations import Action, Command, NoOp
from provision.host.probes import server_commands
from provision.host.roles.host_role import HostRole, TemplateValues
from provision.host.supervisord import supervision
from provision.host.supervisord.supervision import DO_NOTHING, REDIS

REDIS_WAIT_SECONDS = 60
#: By default, the Redis servers on a machine share this fraction of its memory.
MEMORY_SHARE = 0.6
#: Each server's share is rounded down to a multiple of this many bytes.
MEMORY_STEP = 64 << 20
NO_CONVERSION = NoOp("Redis data does not need converting")


class AnyRedisRole(HostRole):
    """The steps that only a Redis role has. By default, they suit a host without a server."""

    def save_command(self) -> str:
        """Return a command that saves the Redis data so that it survives a restart."""
        return DO_NOTHING

    def server_path(self, facts: Facts) -> str:
        return facts.server

    def stop_if_user_is_gone(self, facts: Facts) -> Iterator[Action]:
        yield from ()

    def install_server(self, facts: Facts) -> Iterator[Action]:
        """Install the server, if it does not come from the machine's packages."""
        yield from ()

    def configure(self, facts: Facts, values: TemplateValues) -> Iterator[Action]:
        yield from ()

    def has_damaged_data(self, facts: Facts) -> bool:
        """Return True if the data must be set aside before Redis can start on this host."""
        # Without a server, any such log is an old one, or belongs to a user program named redis.
        return False

    def set_data_aside(self, facts: Facts) -> Iterator[Action]:
        yield from ()

    def finish_starting(self, facts: Facts, *, has_restarted: bool) -> Iterator[Action]:
        """Bring the running server's settings and function library up to date."""
        yield NoOp("no Redis on this host")


class NoRedisRole(AnyRedisRole):
    """A host without a server.

    Either the cluster does not run the word count, or `replication = "single"` makes this host use
    the server of another host.
    """


class RedisRole(AnyRedisRole):
    """A host with a Redis server of its own."""

    def save_command(self) -> str:
        return f"{self._durability_command('keep')} >/dev/null"

    def stop_if_user_is_gone(self, facts: Facts) -> Iterator[Action]:
        """Stop the host's programs if Redis's user was deleted while it was running.

        The user may get another ID when it is created again, and the old server could then no
        longer write to its directory.
        """
        is_running = facts.has_program(REDIS) and bool(facts.listeners)
        if is_running and self.inventory.redis_user not in facts.users:
            stop = self.context.stop_everything()
            yield replace(stop, command=f"{self.save_command()} || :")

    def check_requirements(self, facts: Facts) -> Iterator[Action]:
        return operations.port_is_free(facts, self.folder, self.inventory.redis.port)

    def template_values(self, facts: Facts) -> TemplateValues:
        redis = self.inventory.redis
        passwords = self.context.passwords
        # In supervisord's files, a single % would start a variable.
        server = shlex.quote(self.server_path(facts)).replace("%", "%%")
        return {
            "redis_server": server,
            "redis_user": self.inventory.redis_user,
            "port": redis.port,
            "replication": redis.replication,
            "durability": redis.durability,
            "checkpoint_seconds": redis.checkpoint_seconds,
            "aof_fsync": redis.aof_fsync,
            "max_memory": self._max_memory(facts),
            "redis_settings": redis.settings,
            "tls": redis.tls,
            "tls_files": layout.tls_files(self.folder, layout.SERVER_KEY),
            "hashes": {user: password.sha256 for user, password in passwords.items()},
            "commands": redis_users.commands_by_user(facts.redis, redis.replication),
        }

    def _max_memory(self, facts: Facts) -> int:
        """Return the Redis memory limit in bytes, or 0 for no limit.

        By default, MEMORY_SHARE of a machine's memory is divided among its Redis servers.
        """
        max_memory = self.inventory.redis.max_memory
        if isinstance(max_memory, int):
            return max_memory

        server_count = len(self.inventory.redis_hosts) if self.context.shares_machine else 1
        share = int(facts.memory * MEMORY_SHARE / server_count)
        if share < MEMORY_STEP:
            return share

        # The machine's memory varies slightly between kernels, and any change of the limit
        # restarts Redis. Rounding down keeps the limit stable.
        return share - share % MEMORY_STEP

    def configure(self, facts: Facts, values: TemplateValues) -> Iterator[Action]:
        yield from self._convert_data(facts)
        yield from self.write_file(facts, "redis.conf", render("redis.conf", values))
        yield from self.write_file(facts, "users.acl", render("users.acl", values), secret=True)

    def write_file(
        self,
        facts: Facts,
        name: str,
        content: bytes,
        *,
        secret: bool = False,
        notify: tuple[str, ...] = (REDIS,),
    ) -> Iterator[Action]:
        """Write a file in etc/ that only root and Redis can read."""
        path = f"{self.folder}/etc/{name}"
        group = self.inventory.redis_user
        return operations.file(
            facts, path, content, group=group, mode=0o640, secret=secret, notify=notify
        )

    def _convert_data(self, facts: Facts) -> Iterator[Action]:
        """Convert the saved Redis data before redis.conf switches to another persistence format.

        This works whether or not Redis is running, and Redis can safely restart at any point
        afterward.
        """
        durability = self.inventory.redis.durability
        old_append_only = facts.append_only  # "" if the host has no redis.conf yet
        new_append_only = "yes" if durability == "aof" else "no"
        keeps_format = old_append_only in ("", new_append_only)

        # Damaged data is not converted, because it will be moved aside.
        if keeps_format or facts.damaged:
            yield NO_CONVERSION
            return

        yield Command(
            f"convert Redis data for durability = {durability}",
            f"{self._durability_command('convert')} --redis-config {self.folder}/etc/redis.conf"
            f" --user {self.inventory.redis_user} --server {shlex.quote(facts.server)}",
        )

    def has_damaged_data(self, facts: Facts) -> bool:
        return facts.damaged and not facts.library.responds

    def set_data_aside(self, facts: Facts) -> Iterator[Action]:
        """Stop Redis, and move its damaged data out of the way."""
        # supervisord keeps retrying. An attempt that has opened the damaged data would still fail
        # after the move, and the next attempt may be minutes away.
        if facts.has_program(REDIS):
            yield supervision.kill(REDIS)

        saved_data = "appendonlydir" if facts.append_only == "yes" else "dump.rdb"
        yield from operations.quarantine_data(f"{self.folder}/redis/{saved_data}")

    def finish_starting(self, facts: Facts, *, has_restarted: bool) -> Iterator[Action]:
        """Undo runtime changes to Redis's settings, and load the current function library."""
        if has_restarted:
            # The facts describe the previous server. The new one has just read its settings.
            yield self.load_library()
            return

        library = facts.library
        if library.changed_settings:
            restore = self._durability_command("restore")
            yield Command(
                f"restore Redis settings: {', '.join(library.changed_settings)}",
                f"{restore} --redis-config {self.folder}/etc/redis.conf",
            )

        if library.is_current:
            yield NoOp(f"Redis is running with function library {library.loaded_version}")
        else:
            yield self.load_library()

    def load_library(self) -> Command:
        load = server_commands.admin_command(self.inventory, self.host, "load")
        return Command(
            "load the function library into Redis",
            f"{load} --wait {REDIS_WAIT_SECONDS}",
            diagnosis=ExplainFailure(program=REDIS, is_redis=True),
        )

    def _durability_command(self, action: str) -> str:
        """Return the command for an action of wc/cli/redis_admin.py that needs the durability."""
        command = server_commands.admin_command(self.inventory, self.host, action)
        durability = self.inventory.redis.durability
        return f"{command} --durability {durability} --wait {REDIS_WAIT_SECONDS}"
