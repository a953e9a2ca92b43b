"""What every host has: packages, directories, a disk, a Python environment and wc.json."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace

from provision.connect.contract import run_as
from provision.connect.factory import capabilities
from provision.connect.placement import LOOPBACK
from provision.connect.rosters import ROSTER, Roster
from provision.host import layout, operations
from provision.host.facts import Facts, stored_config
from provision.host.installation import config_files, disk_image, migration, preconditions
from provision.host.operations import Action, Command, NoOp, WriteFile
from provision.host.probes import integrity
from provision.host.probes.stored_config import StoredConfig
from provision.host.roles.host_context import HostContext
from provision.host.roles.host_role import HostRole, TemplateValues
from provision.host.supervisord.supervision import DRIVER, RELOAD
from provision.software.wheels import Bundle

#: The keys of wc.json that set the number of workers.
WORKER_COUNT_KEYS = frozenset({"workers_per_host", "workers_most"})


class BaseRole(HostRole):
    """The role of every host. `save_redis` is the command to run before Redis is stopped."""

    def __init__(self, context: HostContext, save_redis: str) -> None:
        super().__init__(context)
        self._save_redis = save_redis

    def install_packages(self, facts: Facts) -> Iterator[Action]:
        """Check that the host can be provisioned, and install any missing system programs."""
        preconditions.check_placement(facts, self.inventory, self.host)

        # For local hosts, the programs have already been installed on this machine.
        if not self.context.shares_machine:
            yield from preconditions.install_packages(facts)
            names = self.inventory.packages_of([self.host])
            yield from operations.debian_packages(facts, names, may_install=True)

    def stop_for_migration(self, facts: Facts) -> Iterator[Action]:
        return migration.stop(facts, self.inventory, self.host)

    def mount_disk(self, facts: Facts) -> Iterator[Action]:
        return disk_image.mount(facts, self.inventory)

    def stop_if_redis_directory_is_gone(self, facts: Facts) -> Iterator[Action]:
        """Kill the host's programs if Redis's directory was deleted while it was running.

        Without its directory, Redis can neither save its data nor shut down. After the restart,
        Redis gets its data back from the saved results and the other replicas.
        """
        # /proc appends "(deleted)" to a working directory that no longer exists.
        deleted_paths = [f"{self.folder}/redis (deleted)", f"{self.folder}/disk/redis (deleted)"]
        is_gone = any(listener.directory in deleted_paths for listener in facts.listeners)
        if not is_gone:
            return

        config = f"{self.folder}/etc/wc.json"
        save = f"{self.folder}/env/bin/python -P -m wc results --save --config {config}"
        # Ignore a failure, because the files needed for saving may be gone too.
        command = f"{run_as(self.inventory.worker_user)}{save} || :"
        yield Command("save the results, because Redis has lost its directory", command)
        yield self.context.stop_everything(now=True)

    def create_data_directory(self, facts: Facts) -> Iterator[Action]:
        return operations.base_folder(facts, self.host.data)

    def create_directories(self, facts: Facts) -> Iterator[Action]:
        """Create the directories of the cluster and the host, which all belong to root."""
        context = self.context

        # Hosts without a firewall are plain processes. The cluster's marker file records this.
        marker = "" if capabilities(self.inventory).has_firewall else LOOPBACK
        yield from operations.cluster_folder(facts, self.host.data, context.cluster_folder, marker)
        yield from operations.marked_folder(facts, self.folder)
        if not facts.needs_migration:  # a migration only records the format when it is done
            yield from operations.file(facts, layout.format_path(self.folder), migration.CONTENT)

        for path in (context.environments_folder, f"{self.folder}/etc", f"{self.folder}/run"):
            yield from operations.directory(facts, path, "root", "root", 0o755)

        yield from self._create_log_directory(facts)

    def _create_log_directory(self, facts: Facts) -> Iterator[Action]:
        """Keep other users out of the logs, which can contain a program's queries and data."""
        path = f"{self.folder}/log"

        # The driver looks in Redis's log for the cause of a failed checkpoint. It only gets access
        # if we created its user, because an existing user's group may have other members.
        has_private_group = facts.is_root and not self.inventory.workers.user
        if self.inventory.cluster.counting and has_private_group:
            group, mode = self.context.worker_group(facts), 0o710
        else:
            group, mode = "root", 0o700

        # Running programs cannot recover from the loss of the log directory, so restart them.
        is_lost = facts.programs and path not in facts.paths
        notify = (RELOAD,) if is_lost else ()
        return operations.directory(facts, path, "root", group, mode, notify=notify)

    def environment_path(self, facts: Facts) -> str:
        """Return the directory of the Python environment that the host should use."""
        return f"{self.context.environments_folder}/{facts.bundle().name}"

    def install_environment(self, facts: Facts) -> Iterator[Action]:
        """Install the Python environment, and point the host's `env` link to it."""
        environment = self.environment_path(facts)
        link = f"{self.folder}/env"

        # Programs that already use this environment must restart if it has to be reinstalled.
        is_linked = link in facts.paths and facts.paths[link].target == environment
        is_in_use = is_linked or environment in facts.programs_conf
        notify = (RELOAD,) if is_in_use else ()

        yield from operations.environment(
            facts,
            facts.bundle(),
            folder=self.context.environments_folder,
            upload_folder=f"{self.folder}/run",
            notify=notify,
        )
        yield from operations.link(facts, link, environment)

    def template_values(self, facts: Facts) -> TemplateValues:
        return {
            "cluster": self.inventory.cluster.name,
            "host": self.host.name,
            "address": self.host.address,
            "folder": self.folder,
        }

    def write_wc_json(self, facts: Facts) -> Iterator[Action]:
        """Write wc.json, and restart the programs that would not notice the change."""
        content = config_files.wc_json(self.inventory, self.host)
        new_config = stored_config(content.decode())
        notify = _programs_to_restart(self.context.redis_clients, facts.config, new_config)

        path = f"{self.folder}/etc/wc.json"
        group = self.context.worker_group(facts)
        yield from operations.file(facts, path, content, group=group, mode=0o640, notify=notify)

    def write_roster(
        self, facts: Facts, roster: Roster, old_roster: Roster | None
    ) -> Iterator[Action]:
        """Write the roster. An update of its `project` field alone is not reported as a change."""
        path = f"{self.folder}/etc/{ROSTER}"

        # Compare the new roster with the host's file, apart from the project.
        old_project = old_roster.project if old_roster else None
        roster_with_old_project = replace(roster, project=old_project).encode()
        is_same_except_project = operations.is_file_current(facts, path, roster_with_old_project)

        for action in operations.file(facts, path, roster.encode()):
            if isinstance(action, WriteFile) and is_same_except_project:
                yield replace(action, is_bookkeeping=True)
            else:
                yield action

    def repair_owners(self, facts: Facts) -> Iterator[Action]:
        """Repair the owners and modes of the files that programs have written.

        They are wrong after a `chown -R`, or a change of [workers] user.
        """
        trees = integrity.trees(self.inventory, self.host)
        wrong_trees = [tree for tree in trees if tree.path in facts.wrong_trees]
        if not wrong_trees:
            yield NoOp("the programs' files have the right owners and modes")
            return

        repair = "; ".join(tree.repair_command() for tree in wrong_trees)

        # Repair the files once before stopping the programs, so that they can save their data.
        yield replace(self.context.stop_everything(), command=f"{repair}; {self._save_redis}")

        # Repair them again, in case the programs wrote more files in the meantime.
        paths = ", ".join(tree.path for tree in wrong_trees)
        yield Command(f"set the owners and modes of the files in {paths}", f"set -e; {repair}")

    def move_data(self, facts: Facts) -> Iterator[Action]:
        return disk_image.move_data(facts, self.inventory, self.host, self._save_redis)

    def remove_unused_environments(self, facts: Facts, keep: Iterable[Bundle]) -> Iterator[Action]:
        """Remove old Python environments, except for the host's own and those in `keep`."""
        current = facts.bundle().name
        kept = [bundle.name for bundle in keep]
        return operations.unused_environments(facts, current, kept)


def _programs_to_restart(
    readers: tuple[str, ...], old: StoredConfig, new: StoredConfig
) -> tuple[str, ...]:
    """Return the programs to restart if wc.json is rewritten. `readers` are those that read it."""
    if not _changes_only_worker_count(old, new):
        return readers

    # Running programs notice a new worker count. The exception is the driver, which reads the
    # limits for scaling only when it starts.
    affects_scaling = old.can_scale or new.can_scale
    if affects_scaling and DRIVER in readers:
        return (DRIVER,)
    return ()


def _changes_only_worker_count(old: StoredConfig, new: StoredConfig) -> bool:
    changed_keys = old.changed_keys(new)
    return bool(changed_keys) and changed_keys.issubset(WORKER_COUNT_KEYS)
