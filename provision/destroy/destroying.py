"""`fab destroy`: remove what provisioning created, and nothing else.

The command is idempotent and also works on partially provisioned hosts. On each host, it stops the
processes and then removes the systemd unit, disk and data directory. Once a machine has no more
hosts in the cluster, the cluster's Python environments and system users are removed from it too.
System packages stay installed.
"""

from __future__ import annotations

from dataclasses import replace
from shlex import quote

from cgroups.common.wording import sentence
from provision import rosters
from provision.agent.disk import ManageDisk
from provision.agent.faults.engine import EndFaults
from provision.connect.agent import with_own_copy
from provision.connect.contract import OUTPUT_CHARACTERS
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts
from provision.destroy import removal
from provision.exclusive import cluster_lock, exclusive_hosts
from provision.host import disk, namespaces
from provision.host.gathering import facts
from provision.host.layout import ROSTER
from provision.host.operations import MACHINE_LOCK
from provision.host.server_commands import python
from provision.host.supervisord import supervision
from provision.inventory.model import Host, Inventory
from provision.report import Reporter, StepCounts
from provision.reporting.exit_codes import CommandError

#: Timeouts in seconds. Removing a host with thousands of jobs can take minutes on a busy machine.
ROSTER_SECONDS, STEP_SECONDS = 60, 600


class NotRemoved(CommandError):
    """Part of a host could not be removed."""

    kind = "destroy"


def destroy(inventory: Inventory, hosts: list[Host], reporter: Reporter) -> dict[str, StepCounts]:
    """Remove `hosts` and return the step counts for each host.

    A failure on one host does not stop the others. If `hosts` covers the whole inventory, hosts
    that were dropped from the inventory earlier are removed too, because there would be no way to
    find them afterward. Raises ProvisionError if another `fab provision` or `fab destroy` is
    running.
    """
    with cluster_lock(inventory.cluster.name):
        orphans = _orphans(inventory) if len(hosts) == len(inventory.hosts) else []
        return _destroy(inventory, [*hosts, *orphans], reporter)


def destroy_orphans(inventory: Inventory, reporter: Reporter) -> dict[str, StepCounts]:
    """Like `destroy`, but remove only the hosts that are no longer in the inventory."""
    with cluster_lock(inventory.cluster.name):
        orphans = _orphans(inventory)
        if not orphans:
            reporter.note(f"Cluster {inventory.cluster.name} has no orphaned hosts.")
        tallies = _destroy(inventory, orphans, reporter)
        remaining = [host for host in orphans if tallies[host.name].failed]
        _update_rosters(inventory, rosters.roster_file([*inventory.hosts, *remaining]))
    return tallies


def _orphans(inventory: Inventory) -> list[Host]:
    """Find hosts that still belong to the cluster but are no longer in the inventory.

    This reads the list of cluster members stored on each reachable host.
    """
    with Hosts(inventory) as cluster:

        def read(host: Host) -> str:
            command = f"cat {inventory.cluster_folder(host)}/*/etc/{ROSTER} 2>/dev/null"
            connector = cluster.connector(host)
            done = connector.run(
                command, check=False, outside=connector.lacks_network, timeout=ROSTER_SECONDS
            )
            return done.stdout

        texts = cluster.each(read).values()
    roster = facts.roster("".join(text for text in texts if isinstance(text, str)))
    return rosters.orphans(inventory, roster)


def _update_rosters(inventory: Inventory, names: bytes) -> None:
    """Update the list of cluster members that is stored on each host.

    Unreachable hosts are updated by the next `fab provision`.
    """
    with Hosts(inventory) as cluster:

        def write(host: Host) -> None:
            path = f"{inventory.folder(host)}/etc/{ROSTER}"
            connector = cluster.connector(host)
            if connector.run(f"[ -e {path} ]", check=False).exit_code == 0:
                connector.put(names, path)

        cluster.each(write)


def _destroy(inventory: Inventory, hosts: list[Host], reporter: Reporter) -> dict[str, StepCounts]:
    tallies = {host.name: StepCounts() for host in hosts}
    listed = {host.name for host in inventory.hosts}
    orphans = [host for host in hosts if host.name not in listed]
    extended = replace(inventory, hosts=(*inventory.hosts, *orphans))
    with Hosts(extended) as cluster, exclusive_hosts(cluster, hosts):

        def work(host: Host) -> None:
            name, connector = host.name, cluster.connector(host)
            outside = connector.lacks_network  # the data directory may still exist
            users = [inventory.worker_user, inventory.redis_user]
            fill = removal.values(inventory, host)

            def step(description: str, command: str, stdin: str | None = None) -> None:
                reporter.event(name, "begin", description)
                done = connector.run(
                    command, stdin=stdin, outside=outside, check=False, timeout=STEP_SECONDS
                )
                for line in done.stdout.splitlines():
                    if line.startswith(removal.CHANGED):
                        tallies[name].changed += 1
                        removed = line.removeprefix(removal.CHANGED)
                        reporter.event(name, "changed", f"remove {removed}")
                if done.exit_code != 0:
                    reason = done.stderr.strip()[-OUTPUT_CHARACTERS:] or "no message"
                    raise NotRemoved(
                        f"{name}: Could not {description}: {sentence(reason)} Fix the problem and"
                        " run `fab destroy` again."
                    )

            end = supervision.terminate(python(inventory), fill["folder"], users, now=True)
            heal, source = with_own_copy(python(inventory), fill["folder"], EndFaults(wait=False))
            folders = removal.FOLDERS.format(**fill)
            step("verify the data directory", removal.REQUIRE_OURS.format(**fill))
            try:
                step(
                    "heal active faults", removal.END_FAULTS.format(end_faults=heal, **fill), source
                )
            except NotRemoved:
                # On local hosts, the remaining steps heal the faults anyway. Partitions disappear
                # with the namespace or directory, and limits with the processes and cgroups.
                if not connector.is_local:
                    raise
            step("remove the systemd unit", removal.UNIT.format(**fill))
            step("stop all processes", end.command, end.stdin)
            unmount = disk.command("unmount the disk", inventory, host, ManageDisk(step="remove"))
            step(
                unmount.reason, removal.DISK.format(unmount=unmount.command, **fill), unmount.stdin
            )
            step("remove cgroups", removal.GROUPS.format(**fill))
            step("remove directories and users", f"{MACHINE_LOCK} sh -c {quote(folders)}")
            if not tallies[name].changed:
                tallies[name].ok += 1

        for name, result in cluster.each(work, hosts).items():
            if isinstance(result, Exception):
                tallies[name].fail(result)
                reporter.event(name, "failed", str(result).removeprefix(f"{name}: "))
    if capabilities(inventory).has_namespace:
        _namespaces(inventory, hosts, reporter, tallies)
    return tallies


def _namespaces(
    inventory: Inventory, hosts: list[Host], reporter: Reporter, tallies: dict[str, StepCounts]
) -> None:
    done = [host for host in hosts if not tallies[host.name].failed]
    # With all hosts removed, also remove the cluster's namespaces that no roster lists.
    everything = {host.name for host in inventory.hosts} <= {host.name for host in done}
    removed = namespaces.remove(inventory, None if everything else done)
    for host in done:
        if inventory.namespace(host) in removed:
            tallies[host.name].changed += 1
            reporter.event(host.name, "changed", "remove the namespace")
        else:
            tallies[host.name].ok += 1
