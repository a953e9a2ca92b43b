"""What the word count needs on every host, whether or not that host runs a Redis server."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from provision.host import layout, operations, steps
from provision.host.facts import Facts
from provision.host.installation import preconditions
from provision.host.operations import Action
from provision.host.roles.host_context import reload_if_running
from provision.host.roles.host_role import HostRole, TemplateValues
from provision.host.secrets.secret_files import install_passwords
from provision.host.supervisord import supervision, worker_groups
from provision.host.supervisord.supervision import REDIS, WORKERS


class WordCountRole(HostRole):
    """The role of every host, unless the inventory sets `counting = false`."""

    def check_requirements(self, facts: Facts) -> Iterator[Action]:
        preconditions.check_redis(facts)
        yield from ()

    def create_users(self, facts: Facts) -> Iterator[Action]:
        comment = layout.user_comment(self.inventory.cluster.name)
        return operations.cluster_user(facts, self.inventory.redis_user, comment)

    def create_directories(self, facts: Facts) -> Iterator[Action]:
        """Create the directories for secrets, Redis's data, jobs, crash points and a socket."""
        directory = partial(operations.directory, facts)
        redis = self.inventory.redis_user
        worker = self.inventory.worker_user
        group = self.context.worker_group(facts)

        yield from directory(f"{self.folder}/etc/secrets", owner="root", group="root", mode=0o711)

        # The driver needs to see checkpoint sizes, but only Redis may read the files.
        yield from directory(
            f"{self.folder}/redis",
            owner=redis,
            group=group,
            mode=0o710,
            notify=reload_if_running(facts, REDIS),
        )
        yield from directory(
            f"{self.folder}/jobs",
            owner=worker,
            group=group,
            mode=0o755,
            notify=reload_if_running(facts, WORKERS),
        )
        yield from directory(f"{self.folder}/crash", owner=worker, group=group, mode=0o755)
        yield from directory(f"{self.folder}/commands", owner=worker, group=group, mode=0o700)

    def install_secrets(self, facts: Facts) -> Iterator[Action]:
        yield steps.SECRETS
        passwords = self.context.passwords
        clients = self.context.client_secrets_reader(facts)
        yield from install_passwords(facts, self.inventory, self.host, passwords, clients)

    def template_values(self, facts: Facts) -> TemplateValues:
        """Return the number of workers, divided into groups so that few of them must restart."""
        running_sections = {}
        if supervision.has_read_programs_conf(facts):
            running_sections = supervision.sections(facts.programs_conf)

        workers = self.inventory.workers_of(self.host)
        return {
            "per_host": workers.per_host,
            "max_per_host": workers.max_per_host,
            "worker_groups": worker_groups.plan(running_sections, workers.per_host),
        }
