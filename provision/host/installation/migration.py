"""Stop a host whose data is in another format, and convert the data before the host starts again.

faultline_migrations/ does the work on the host, and explains why it is safe to interrupt.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path

import faultline_migrations
from faultline_migrations import FORMAT, FORMAT_FILE
from provision.agent.faults.engine import EndFaults
from provision.connect.bootstrap import with_own_copy
from provision.connect.contract import run_as
from provision.host import layout
from provision.host.facts import Facts, dotted
from provision.host.operations import Action, Command, PreconditionError, WriteFile
from provision.host.supervisord import supervision
from provision.inventory.schema import Host, Inventory

#: The time limit for saving or converting a host's data, which can be gigabytes in size.
DATA_SECONDS = 3600
CONTENT = f"{FORMAT}\n".encode()
# Faults can change state outside the data directory, and their records are needed to undo that.
HEAL = """
records=$(ls {folder}/run/faults/*.json 2>/dev/null) || exit 0
grep -qsx {format} {folder}/{format_file} || {with_installed_code} </dev/null
{with_own_copy} >/dev/null && exit 0
echo "If this persists, undo the faults manually and delete their records:" $records >&2; exit 1
"""


def heal_faults(python: str, folder: str, request: EndFaults) -> Command:
    """Return a command that heals the faults on a host of any version, and stops their timers.

    `python` is a shell expression for the interpreter.
    """
    command, stdin = with_own_copy(python, folder, request)
    script = HEAL.format(
        folder=folder,
        format=FORMAT,
        format_file=FORMAT_FILE,
        with_installed_code=_on_running_host(python, "heal", folder),
        with_own_copy=command,
    )
    return Command("heal active faults", script, stdin, timeout=DATA_SECONDS)


def _on_running_host(python: str, step: str, folder: str) -> str:
    source = Path(faultline_migrations.__file__).with_name("running_host.py").read_text("utf-8")
    return f"{python} -I -c {shlex.quote(source)} {step} {folder}"


def stop(facts: Facts, inventory: Inventory, host: Host) -> Iterator[Action]:
    """Heal a host's faults and stop it, if it needs a migration. A reboot will not start it."""
    if not facts.needs_migration:
        return

    _require_same_settings(facts, inventory, host)

    folder = inventory.folder(host)
    python = shlex.quote(facts.python_path)
    yield heal_faults(python, folder, EndFaults(wait=False))

    if host in inventory.redis_hosts:
        save = _on_running_host(python, "save", folder)
        yield Command("save Redis's data", save, timeout=DATA_SECONDS)

    cluster = inventory.cluster.name
    if facts.systemd and layout.unit_link(cluster) in facts.paths:
        unit = layout.unit_name(cluster)
        disable = f"systemctl disable --quiet {unit} && sync -f /etc/systemd/system"
        yield Command(f"disable {unit} until the data is migrated", disable)

    yield supervision.terminate(python, folder, inventory.users)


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
