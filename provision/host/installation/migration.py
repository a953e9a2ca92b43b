"""Stop a host whose data is in another format, and convert the data before the host starts again.

faultline_migrations/ does the work on the host, and explains why it is safe to interrupt.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from faultline_migrations import FORMAT
from provision.agent.shutdown import DATA_SECONDS, HealEverything, SaveOldRedis
from provision.connect.contract import run_as
from provision.host import layout
from provision.host.facts import Facts, dotted
from provision.host.operations import Action, Command, PreconditionError, WriteFile
from provision.host.supervisord import supervision
from provision.inventory.schema import Host, Inventory

CONTENT = f"{FORMAT}\n".encode()


def stop(facts: Facts, inventory: Inventory, host: Host) -> Iterator[Action]:
    """Heal a host's faults and stop it, if it needs a migration. A reboot will not start it."""
    if not facts.needs_migration:
        return

    _require_same_settings(facts, inventory, host)

    folder = inventory.folder(host)
    yield Command("heal active faults", request=HealEverything(), timeout=DATA_SECONDS)
    if host in inventory.redis_hosts:
        yield Command("save Redis's data", request=SaveOldRedis(), timeout=DATA_SECONDS)

    cluster = inventory.cluster.name
    if facts.systemd and layout.unit_link(cluster) in facts.paths:
        unit = layout.unit_name(cluster)
        disable = f"systemctl disable --quiet {unit} && sync -f /etc/systemd/system"
        yield Command(f"disable {unit} until the data is migrated", disable)

    yield supervision.terminate(folder, inventory.users)


def _require_same_settings(facts: Facts, inventory: Inventory, host: Host) -> None:
    """Raise PreconditionError if the host could not use its data after the migration."""
    wants_log = inventory.redis.durability == "aof"
    changes_log = facts.append_only == ("no" if wants_log else "yes")
    if changes_log and host in inventory.redis_hosts:
        raise PreconditionError(
            "[redis] durability cannot change while the host's data is being migrated. Run"
            " `fab provision` with the previous settings first."
        )

    if facts.python_of_jobs[:2] not in ((), facts.python[:2]):
        raise PreconditionError(
            f"A map-reduce job has packages for Python {dotted(facts.python_of_jobs[:2])}, but the"
            f" host would switch to Python {dotted(facts.python[:2])}. Set [cluster] python to the"
            " path of its present interpreter until you no longer need that job."
        )


def convert(facts: Facts, inventory: Inventory, host: Host, server: str) -> Iterator[Action]:
    """Convert a stopped host's data, if it needs a migration. `server` is the path of its Redis."""
    if not facts.needs_migration:
        return

    folder = inventory.folder(host)

    def step(reason: str, user: str, part: str, *options: str) -> Command:
        program = [f"{folder}/env/bin/python", "-I", "-m", "faultline_migrations.host"]
        command = run_as(user) + shlex.join([*program, part, folder, *options])
        # In this directory, the command counts as one of the host's processes. If it outlives an
        # interrupted run, the next run therefore stops it.
        return Command(reason, f"cd {folder} && {command}", timeout=DATA_SECONDS)

    yield step("migrate the log of faults", "root", "faults")
    if inventory.cluster.counting:
        yield step("migrate the jobs' files", inventory.worker_user, "jobs")
    if host in inventory.redis_hosts:
        yield step("migrate Redis's data", "root", "redis", server, inventory.redis_user)
    yield WriteFile(f"record format {FORMAT}", layout.format_path(folder), CONTENT)
