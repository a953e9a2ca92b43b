"""Give a process a temporary copy of a local cluster, with the same host names and addresses.

The copy is provisioned from the inventory, so it has none of the original's data. A process that
forks one worker for each copy should import this module first, so that the workers need not.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace

from faultline.cluster.dispatch import home_network
from faultline.cluster.dispatch.command_runner import would_mislead_commands
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.dispatch.temporary_cluster import ignoring_termination, local_path
from faultline.testing import reservation
from faultline.testing.cluster_watchdog import destroy_abandoned_copies, destroyed_afterwards
from faultline.testing.reservation_lock import Lock, lock_copy_name
from faultline_common.reporting.exit_codes import CommandError, ProvisionError, expected
from provision import destroy, provisioning
from provision.agent.programs import copied_files
from provision.connect.agent_pool import AgentPool
from provision.connect.factory import capabilities
from provision.connect.placement import placed
from provision.host.plan import Options
from provision.host.programs.program_files import Installation
from provision.host.programs.user_steps import CommandStep
from provision.host.roles.user_programs_role import UserSoftware
from provision.inventory.inventory_file import load
from provision.inventory.renaming import renamed, with_current_name
from provision.inventory.schema import Inventory
from provision.inventory.solution_programs import with_solution
from provision.step_reporter import Reporter

#: Absolute paths in the directories where a program or a step may keep state.
WRITABLE_PATH = re.compile(r"(?<![\w.}~])/(?:tmp|var|run|srv|mnt|data|home|root)/[^\s'\",;:]+")


@contextmanager
def temporary_copy(inventory: Inventory, *, start: bool = True) -> Iterator[Inventory]:
    """Provision a copy, which the inventory's path refers to in this process during the block.

    Pass `start=False` if you will restart all of the user's programs anyway. They may then be
    stopped until you do. Otherwise, they are ready when the block begins.

    The copy is destroyed when the block exits or the process dies. Call this from the main thread.

    Raises CommandError if the copy cannot be provisioned.
    """
    destroy_abandoned_copies()
    written = load(inventory.path)
    name, lock = lock_copy_name(written.cluster.name)

    with closing(lock), renamed(written.cluster.name, name):
        # Naming the kind of host saves testing whether this machine can create namespaces.
        settings = replace(written.cluster, connection=inventory.cluster.connection)
        copy = with_current_name(replace(written, cluster=settings))
        copy = with_solution(placed(copy))
        with destroyed_afterwards(copy, [lock]):
            if _needs_helper():
                CoreCluster(copy.path).provision()
                yield copy
            else:
                with _provisioned_here(copy, lock, start=start):
                    yield copy


def _needs_helper() -> bool:
    """Return True if this process cannot provision and destroy hosts itself."""
    return os.geteuid() != 0 or would_mislead_commands()


@contextmanager
def _provisioned_here(copy: Inventory, lock: Lock, *, start: bool) -> Iterator[None]:
    """Provision and destroy the copy without a helper process, and with one set of agents."""
    hosts = list(copy.hosts)
    options = Options(awaits_programs=start)
    if not start:
        copy = _without_autostart(copy)

    with closing(AgentPool(keeps_bootstrapped=True)) as agents:
        try:
            with _as_command(copy, agents) as reporter:
                provisioning.provision(copy, hosts, options, reporter)
            yield
        finally:
            # If this fails, `destroyed_afterwards` tries again and reports the error.
            with ignoring_termination(), suppress(CommandError):
                with _as_command(copy, agents) as reporter:
                    destroy.destroy(copy, hosts, reporter, force=False, forget=False)
                lock.clear()


def _without_autostart(inventory: Inventory) -> Inventory:
    programs = []
    for program in inventory.programs:
        settings = (*program.supervisor, ("autostart", "false"))
        programs.append(replace(program, supervisor=settings))
    return replace(inventory, programs=tuple(programs))


@contextmanager
def _as_command(copy: Inventory, agents: AgentPool) -> Iterator[Reporter]:
    """Run a block as a silent command would. Raises CommandError if it fails on any host."""
    reporter = Reporter([host.name for host in copy.hosts], None)
    with expected(), home_network.restored(), agents.activate():
        yield reporter
    if failure := reporter.result().failed:
        raise ProvisionError(f"Could not provision a copy of the cluster. {failure}")


def obstacle_to_copying(inventory: Inventory) -> str:
    """Return the reason why a copy would differ from the cluster or share state with it, or ""."""
    if obstacle := reservation.obstacle_to_copying(inventory):
        return obstacle
    if not capabilities(inventory).has_namespace:
        return "its hosts are plain processes, so a copy would have other addresses"

    try:
        return _fixed_path(inventory) or _change_since_provisioning(inventory)
    except ProvisionError as error:
        return f"its files cannot be read ({error})"


def _change_since_provisioning(inventory: Inventory) -> str:
    """Name a program whose command or files have been edited, which a copy would pick up."""
    software = UserSoftware(inventory, list(inventory.hosts))
    for (host, name), shipment in software.shipments.items():
        program = inventory.program(name)
        installation = Installation(program, inventory, host)
        try:
            script = local_path(installation.paths.start).read_text()
            installed = copied_files.load(str(local_path(installation.paths.shipment)))
        except FileNotFoundError:  # there is nothing to differ from
            continue

        command = shlex.join(installation.words(program.on(host.name).command))
        has_same_command = script.endswith(f"exec {command}\n")
        # Provisioning adds files of its own to a lab solution.
        has_same_files = shipment.versions.items() <= installed.versions.items()
        if not (has_same_command and has_same_files):
            return f"{name} has changed since it was provisioned"
    return ""


def _fixed_path(inventory: Inventory) -> str:
    """Describe a path that the cluster and its copies would all use, if there is one."""
    # Under another name, the paths that follow the cluster differ from those that are fixed.
    copy = replace(inventory, cluster=replace(inventory.cluster, name="another-name"))
    own_folder = copy.cluster_folder(copy.hosts[0])
    for source, text in _texts_on_hosts(copy):
        if path := reservation.find_state_path(text.replace(own_folder, "."), WRITABLE_PATH):
            return f"{source} uses the fixed path {path}"
    return ""


def _texts_on_hosts(inventory: Inventory) -> Iterator[tuple[str, str]]:
    """Yield the user's commands and text files that hosts receive, each after its description."""
    for program in inventory.programs:
        for setting in inventory.settings_of(program):
            yield program.name, setting

    software = UserSoftware(inventory, list(inventory.hosts))
    for shipment in software.shipments.values():
        for name, file in shipment.files.items():
            yield name, _text_of(bytes(file.content))

    for host in software.steps.values():
        for step in host.steps:
            if isinstance(step, CommandStep):
                yield "a step", f"{step.script}\n{step.condition}"
            else:
                yield "a step", _text_of(step.content or b"")


def _text_of(content: bytes) -> str:
    """Return the text of a file, or "" if it is binary."""
    return "" if b"\0" in content else content.decode(errors="replace")
