"""supervisord, the user that it runs programs as, and the systemd unit that starts it at boot."""

from __future__ import annotations

from collections.abc import Iterator
from copy import replace

from provision.host import layout, operations
from provision.host.facts import Facts
from provision.host.installation.config_files import render
from provision.host.operations import Action, Command
from provision.host.programs import start_order
from provision.host.roles.host_context import HostContext
from provision.host.roles.host_role import HostRole, TemplateValues
from provision.host.supervisord import supervision
from provision.host.supervisord.supervision import REDIS, RELOAD, UPDATE


class SupervisordRole(HostRole):
    """The role of every host. `save_redis` is the command to run before Redis is stopped."""

    def __init__(self, context: HostContext, save_redis: str) -> None:
        super().__init__(context)
        self._save_redis = save_redis
        #: The sections of programs.conf that `configure` has changed, or None if unknown.
        self._updated_sections: list[str] | None = None

    def create_users(self, facts: Facts) -> Iterator[Action]:
        """Create the worker user, or check the existing user that the inventory names."""
        user = self.inventory.worker_user
        if self.inventory.workers.user:
            return operations.existing_user(facts, user)

        comment = layout.user_comment(self.inventory.cluster.name)
        return operations.cluster_user(facts, user, comment)

    def template_values(self, facts: Facts) -> TemplateValues:
        return {
            "is_root": facts.is_root,
            "worker_user": self.inventory.worker_user,
            "word_count_programs": layout.word_count_programs(self.inventory, self.host),
        }

    def configure(self, facts: Facts, values: TemplateValues) -> Iterator[Action]:
        """Write supervisord's files, and remember which programs' sections have changed."""
        etc = f"{self.folder}/etc"

        programs = render("programs.conf", values)
        yield from operations.file(facts, f"{etc}/programs.conf", programs, notify=(UPDATE,))

        settings = render("supervisord.conf", values)
        yield from operations.file(facts, f"{etc}/supervisord.conf", settings, notify=(RELOAD,))

        if supervision.has_read_programs_conf(facts):
            self._updated_sections = supervision.updated_sections(
                facts.programs_conf, programs.decode()
            )

    def prepare_to_start(self, facts: Facts, values: TemplateValues) -> Iterator[Action]:
        """Install and enable the systemd unit, if the host should have one."""
        unit = self.systemd_unit(facts)
        if unit is None:
            return

        cluster = self.inventory.cluster.name
        content = render("faultline.service", values)
        yield from operations.file(facts, layout.unit_path(cluster), content, notify=(RELOAD,))

        # If supervisord is down, the command that starts it also enables the unit.
        is_enabled = layout.unit_link(cluster) in facts.paths
        if facts.is_supervisord_running and not is_enabled:
            yield Command(f"enable {unit}", f"systemctl enable --quiet {unit}")

    def systemd_unit(self, facts: Facts) -> str | None:
        """Return the systemd unit name, or None if the host is local or does not use systemd."""
        if self.context.shares_machine or not facts.systemd:
            return None
        return layout.unit_name(self.inventory.cluster.name)

    def start_programs(self, facts: Facts) -> Iterator[Action]:
        """Start supervisord and any stopped programs, and restart those that need it."""
        actions = list(self._starts_and_restarts(facts))

        # Before anything starts, tell the user's programs to wait for their turn.
        deferrals = start_order.deferrals(self.inventory, self.context.user_program_names)
        starts_anything = any(isinstance(action, Command) for action in actions)
        if deferrals and starts_anything:
            yield supervision.defer(deferrals)

        yield from actions

    def _starts_and_restarts(self, facts: Facts) -> Iterator[Action]:
        facts = replace(facts, pending=_pending_restarts(facts))
        return supervision.supervised(
            facts,
            folder=self.folder,
            users=self.inventory.users,
            programs=self.context.program_names,
            unit=self.systemd_unit(facts),
            save_redis=self._save_redis,
            user_programs=self.context.user_program_names,
            updated=self._updated_sections,
        )

    def may_have_restarted_redis(self, facts: Facts) -> bool:
        """Return False if `start_programs` is sure to have left a running Redis alone."""
        if not facts.is_supervisord_running:
            return True

        pending = _pending_restarts(facts)
        if REDIS in pending or RELOAD in pending:
            return True
        return UPDATE in pending and not supervision.only_resizes(self._updated_sections)

    def clean_up(self, facts: Facts) -> Iterator[Action]:
        return supervision.no_stale_faults(facts)


def _pending_restarts(facts: Facts) -> frozenset[str]:
    """Return the programs that need a restart."""
    if facts.library.is_admin_locked_out:  # only a restart can restore access
        return facts.pending | {REDIS}
    return facts.pending
