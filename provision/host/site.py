"""The playbook for one host: which roles it has, and the order in which their steps run.

Each stage examines facts about the host and yields the actions to take. The facts are gathered
again only after packages are installed, the disk is changed or the host is stopped. Any other
change just marks the facts as stale and records which programs must restart.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from copy import replace
from dataclasses import dataclass
from functools import partial

from provision.agent.environments import CopyEnvironment, ListEnvironments
from provision.connect.rosters import Roster
from provision.host import link_changes, operations, steps
from provision.host.facts import Ask, Facts
from provision.host.installation import migration
from provision.host.layout import ProgramPaths
from provision.host.operations import Action, Command
from provision.host.plan import Stage
from provision.host.roles.base_role import BaseRole
from provision.host.roles.host_context import HostContext
from provision.host.roles.host_role import HostRole, TemplateValues
from provision.host.roles.raft_role import RaftRole
from provision.host.roles.redis_role import AnyRedisRole, NoRedisRole, RedisRole
from provision.host.roles.sentinel_role import SentinelRole
from provision.host.roles.supervisord_role import SupervisordRole
from provision.host.roles.tls_role import PlaintextRole, TlsRole
from provision.host.roles.user_programs_role import UserProgramsRole, UserSoftware
from provision.host.roles.word_count_role import WordCountRole
from provision.host.secrets.secret_files import Identity, Key
from provision.host.supervisord.supervision import REDIS
from provision.inventory.schema import Host, Inventory


@dataclass
class Site:
    """The roles and the provisioning stages of one host.

    `roster` is the roster to store, and `old_roster` is the one that the host has now. `identity`
    has the host's keys and certificates, or is None if TLS is off. `is_new_cluster` is True if no
    host has been provisioned yet. `software` has the files and steps from the user's project,
    which are compared with the host through `ask`.
    """

    inventory: Inventory
    host: Host
    secrets: Mapping[str, Key]
    roster: Roster = Roster(members=())  # noqa: RUF009 - it is immutable
    old_roster: Roster | None = None
    identity: Identity | None = None
    is_new_cluster: bool = False
    software: UserSoftware | None = None
    ask: Ask | None = None

    def __post_init__(self) -> None:
        self.context = HostContext(self.inventory, self.host, self.secrets, self.is_new_cluster)
        self.redis = self._choose_redis_role()

        save_redis = self.redis.save_command()
        self.base = BaseRole(self.context, save_redis)
        self.user_programs = UserProgramsRole(self.context)
        self.supervisord = SupervisordRole(self.context, save_redis)
        self.roles = list(self._choose_roles())

    def _choose_roles(self) -> Iterator[HostRole]:
        """Yield the host's roles. Within a step, they take their turns in this order."""
        yield self.base
        if self.inventory.cluster.counting:
            yield WordCountRole(self.context)
        yield self.redis

        if not self.inventory.redis.tls:
            yield PlaintextRole(self.context)
        elif self.identity:
            yield TlsRole(self.context, self.identity)

        yield self.user_programs
        yield self.supervisord

    def _choose_redis_role(self) -> AnyRedisRole:
        if self.host not in self.inventory.redis_hosts:
            return NoRedisRole(self.context)
        if self.inventory.redis.replication == "wait":
            return SentinelRole(self.context)
        if self.inventory.redis.replication == "raft":
            return RaftRole(self.context)
        return RedisRole(self.context)

    @property
    def stages(self) -> tuple[Stage, ...]:
        """The playbook, from top to bottom. `step` is the heading under which a stage starts."""
        return (
            # Prepare the machine.
            Stage(self.base.install_packages, step=steps.SYSTEM_PACKAGES, gather_again=True),
            Stage(self.base.stop_for_migration, gather_again=True),
            Stage(self.base.mount_disk, gather_again=True),
            # Stop the programs if something that they need was deleted while they were running.
            Stage(self.base.stop_if_redis_directory_is_gone, gather_again=True),
            Stage(self.redis.stop_if_user_is_gone, gather_again=True),
            # Install and configure the software.
            Stage(self.create_users_and_directories, step=steps.PORTS_AND_USERS),
            Stage(self.redis.install_server, step=steps.REDIS_RAFT, gather_again=True),
            Stage(self.copy_environments, step=steps.PYTHON_ENVIRONMENT),
            Stage(self.install_files),
            # Put the existing data in order.
            Stage(self.base.repair_owners, step=steps.DATA_FILES, gather_again=True),
            Stage(self.base.move_data, step=steps.DISK, gather_again=True),
            *self._user_steps(),
            # Start everything.
            Stage(self.start_programs, step=steps.SUPERVISORD),
            Stage(self.finish_starting_redis, step=steps.REDIS_FUNCTIONS),
        )

    def _user_steps(self) -> Iterator[Stage]:
        if self.software and self.ask and (host := self.software.steps.get(self.host.name)):
            for step in host.steps:
                yield Stage(partial(step.actions, ask=self.ask, host=host), step=steps.USER_STEPS)

    def create_users_and_directories(self, facts: Facts) -> Iterator[Action]:
        """Check the Redis version and ports, then create users and directories."""
        for role in self.roles:
            yield from role.check_requirements(facts)

        yield from self.base.create_data_directory(facts)
        for role in self.roles:
            yield from role.create_users(facts)

        yield steps.DIRECTORIES
        for role in self.roles:
            yield from role.create_directories(facts)

    def copy_environments(self, facts: Facts) -> Iterator[Action]:
        """Let a new copy of a cluster take the Python environments that the original has."""
        if not self._is_new_copy(facts):
            return

        names = [facts.bundle().name]
        for program, bundle in self.user_programs.packages(facts).items():
            # Create the link first, or another host could remove the environment as unused.
            link = ProgramPaths(self.context.folder, program).packages
            environment = f"{self.context.environments_folder}/{bundle.name}"
            yield from operations.link(facts, link, environment)
            names.append(bundle.name)

        for name in names:
            request = CopyEnvironment(name=name)
            yield Command(f"copy the Python environment {name}", request=request)

    def _is_new_copy(self, facts: Facts) -> bool:
        return self.inventory.cluster.is_copy and not facts.is_provisioned

    def install_files(self, facts: Facts) -> Iterator[Action]:
        """Install the Python environment, the secrets and the configuration."""
        if self._is_new_copy(facts) and self.ask:  # whatever could not be copied is installed
            facts = replace(facts, environments=self.ask(ListEnvironments()))
        yield from self.base.install_environment(facts)

        for role in self.roles:
            yield from role.install_secrets(facts)

        yield steps.CONFIGURATION
        if self.software and self.ask:
            yield from self.user_programs.install(facts, self.software, self.ask)
        yield from self._write_configuration(facts)

    def _write_configuration(self, facts: Facts) -> Iterator[Action]:
        """Write the configuration files of the word count, Redis and supervisord."""
        values = self.template_values(facts, self.base.environment_path(facts))

        # The order matters. Configuring Redis may convert its data, and the conversion looks up
        # this host's Redis server in wc.json.
        if facts.config.has_redis_on(self.host.name):
            # The conversion needs the old wc.json, which describes the server that may be running.
            yield from self.redis.configure(facts, values)
            yield from self.base.write_wc_json(facts)
        else:
            # The conversion needs the new wc.json, because the old one has no server on this host.
            yield from self.base.write_wc_json(facts)
            yield from self.redis.configure(facts, values)

        yield from self.base.write_roster(facts, self.roster, self.old_roster)
        yield from self.supervisord.configure(facts, values)
        for role in self.roles:
            yield from role.prepare_to_start(facts, values)

    def start_programs(self, facts: Facts) -> Iterator[Action]:
        """Start or restart the programs, then remove whatever they no longer use."""
        if self.redis.has_damaged_data(facts):
            yield from self.redis.set_data_aside(facts)
            facts = facts.with_program_stopped(REDIS)

        server = self.redis.server_path(facts)
        yield from migration.convert(facts, self.inventory, self.host, server)
        yield from self.supervisord.start_programs(facts)

        for role in self.roles:
            yield from role.clean_up(facts)
        packages = self.user_programs.packages(facts)
        yield from self.base.remove_unused_environments(facts, keep=packages.values())

    def finish_starting_redis(self, facts: Facts) -> Iterator[Action]:
        """Undo runtime changes to Redis's settings, and load the current function library."""
        has_restarted = self.supervisord.may_have_restarted_redis(facts)
        yield from self.redis.finish_starting(facts, has_restarted=has_restarted)

    def template_values(self, facts: Facts, environment: str) -> TemplateValues:
        """Return the values for the templates in supervisor/, collected from all roles.

        `environment` is the path of the host's Python environment.
        """
        values: TemplateValues = {"environment": environment}
        for role in self.roles:
            values |= role.template_values(facts)
        return values

    def changes_links(self, facts: Facts) -> bool:
        """Return True if the ports, the passwords or the certificate authority will change."""
        return link_changes.changes_links(facts, self.context, self.identity)
