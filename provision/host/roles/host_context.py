"""What all the roles of a host need to know about it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from provision.connect.factory import capabilities
from provision.host import layout
from provision.host.facts import Facts
from provision.host.operations import Command
from provision.host.secrets.secret_files import Key, Reader
from provision.host.supervisord import supervision
from provision.host.supervisord.supervision import DRIVER, RELOAD, REPAIR, WORKERS
from provision.inventory.schema import Host, Inventory


@dataclass(frozen=True)
class HostContext:
    """A host that is being provisioned. `passwords` has the password of each Redis user."""

    inventory: Inventory
    host: Host
    passwords: Mapping[str, Key]
    is_new_cluster: bool

    @property
    def folder(self) -> str:
        return self.inventory.folder(self.host)

    @property
    def cluster_folder(self) -> str:
        return self.inventory.cluster_folder(self.host)

    @property
    def environments_folder(self) -> str:
        return f"{self.cluster_folder}/env"

    @property
    def shares_machine(self) -> bool:
        """True if the host runs on the controller's machine, along with the other hosts."""
        return capabilities(self.inventory).is_local

    @property
    def program_names(self) -> list[str]:
        return layout.program_names(self.inventory, self.host)

    @property
    def user_program_names(self) -> list[str]:
        return [program.name for program in self.inventory.programs_of(self.host)]

    @property
    def redis_clients(self) -> tuple[str, ...]:
        """The programs that read wc.json and the clients' secrets when they start."""
        built_in = layout.word_count_programs(self.inventory, self.host)
        daemons = [name for name in (DRIVER, REPAIR) if name in built_in]
        return (*daemons, WORKERS)

    def worker_group(self, facts: Facts) -> str:
        """Return the worker user's group. A user that we have yet to create gets its own group."""
        user = facts.users.get(self.inventory.worker_user)
        return user.group if user else self.inventory.worker_user

    def client_secrets_reader(self, facts: Facts) -> Reader:
        return Reader(self.inventory.worker_user, self.worker_group(facts), self.redis_clients)

    def stop_everything(self, *, now: bool = False) -> Command:
        """Return a command that stops the host's processes. A later stage starts them again."""
        return supervision.stop_to_restart(
            self.folder, self.inventory.users, self.program_names, now=now
        )


def reload_if_running(facts: Facts, group: str) -> tuple[str, ...]:
    """Return the `notify` value for a directory that the programs in `group` use.

    Running programs do not recover if they lose a directory, or their access to it.
    """
    is_running = group in supervision.program_groups(facts.programs or ())
    return (RELOAD,) if is_running else ()
