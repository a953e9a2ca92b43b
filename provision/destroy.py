"""`fab destroy`: remove what provisioning created, and nothing else.

The command is idempotent and also works on partially provisioned hosts. On each host, it stops the
processes and then removes the systemd unit, disk and data directory. Once a machine has no more
hosts in the cluster, the cluster's Python environments and system users are removed from it too.
System packages stay installed.

Unless the whole cluster is being removed, the remaining hosts must have a copy of every result.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from shlex import join, quote

from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import sentence
from faultline_migrations import FORMAT
from provision.agent.dedicated_disk import ManageDisk
from provision.agent.programs.terminate import TerminateAll
from provision.agent.protocol import Request
from provision.agent.shutdown import EndAgents, HealEverything, RemoveCgroups
from provision.agent.system_commands import UNLOCK_DIRECTORIES
from provision.clusters import other_clusters
from provision.clusters.exclusive import cluster_lock, exclusive_hosts
from provision.connect import data_link, rosters
from provision.connect.agent import AgentError
from provision.connect.contract import OUTPUT_CHARACTERS, ConnectionFailed
from provision.connect.factory import capabilities
from provision.connect.hosts import Hosts, split_results
from provision.connect.placement import MARK
from provision.connect.rosters import NEWER_VERSION, ROSTER
from provision.host import namespaces
from provision.host.facts import OURS
from provision.host.layout import format_path, unit_name, unit_path, user_comment
from provision.host.operations import MACHINE_LOCK_PATH
from provision.host.plan import in_any_state
from provision.host.probes.server_commands import python
from provision.inventory.schema import Host, Inventory
from provision.step_reporter import Recap, Reporter, StepCounts
from provision.stored_results.guard import COPY, EXPORT, guarding, last_copies

#: Removing a host with thousands of jobs can take minutes on a busy machine.
STEP_SECONDS = 600
#: How long the heal command of a custom fault may take. The host is removed even if it fails.
CUSTOM_HEAL_SECONDS = 10
#: How long to keep trying to remove a user that is still in use, in seconds.
USER_SECONDS = 30
NO_PYTHON = "The host needs Python 3.11 or later, but has none."
GONE = "If the host is gone for good, run `fab destroy --orphans --forget`."

# These scripts run on each host. Each one prints a line starting with CHANGED for every item it
# removes. On failure, it prints the reason to stderr and exits with a nonzero code.
CHANGED = "removed: "
NOT_OURS = (
    "was not created by faultline (it has no {mark} file, or another user controls it), so it was"
    " left untouched."
)
HAS_PYTHON = "python"
HAS_FOLDER = "folder"
HAS_DISK = "disk"
# This script fails unless we may remove the host. It then prints which of the above the host has.
INSPECT = """
{ours}
if [ -e {folder} ] && ! ours {folder} {base}; then echo '{folder} {not_ours}' >&2; exit 1; fi
if {{ [ "$(cat {format_path})" -gt {format} ]; }} 2>/dev/null; then echo {newer} >&2; exit 1; fi
[ -z {python} ] || echo python
[ ! -e {folder} ] || echo folder
if [ -e {folder}/disk.img ] || [ -n "$(find {folder}/disk -maxdepth 0 -type d 2>/dev/null)" ]; then
    echo disk
fi
"""
UNIT = """
set -e
unit={unit_path}
if [ -e $unit ] && grep -qF {folder}/ $unit; then
    systemctl disable --quiet {unit}
    systemctl stop --no-block {unit}
    systemctl kill --signal=KILL {unit} || : # or Redis would save its data first
    systemctl stop {unit}
    systemctl reset-failed {unit} 2>/dev/null || : # or systemd would keep listing it
    rm -f $unit
    systemctl daemon-reload
    echo '{changed}{unit}'
fi
"""
# Remove the marker file last, so that a partly deleted directory is still recognized as ours. A
# file system that someone has mounted further down is not ours to empty.
FOLDERS = """
set -e
{ours}
empty() {{ find $1 -mindepth 1 -maxdepth 1 ! -name {mark} -exec rm -rf --one-file-system {{}} +; }}
remove() {{
    [ -e $1 ] || return 0
    if ! ours $1 {base}; then echo "$1 {not_ours}" >&2; exit 1; fi
    if ! empty $1 2>/dev/null; then
        # Only root can delete from a read-only directory. Unlock the directories that we own.
        find $1 ! -user $(id -u) -prune -o {unlock} 2>/dev/null || :
        empty $1
    fi
    rm -f $1/{mark}
    rmdir $1
    echo "{changed}$1"
}}
# Skip zombies, and nested PID namespaces, where a sandbox may use the same ID for its own user.
processes() {{
    find /proc -maxdepth 1 -user $1 -printf '%p/status\\n' 2>/dev/null |
        xargs -r grep -LsE '^State:[[:space:]]+Z|^NSpid:[[:space:]]+[0-9]+[[:space:]]+[0-9]'
}}
# Deleting files can be slow, so only the hosts of this cluster wait for it.
if {{ command exec 8<{cluster_folder}; }} 2>/dev/null; then flock 8; fi
remove {folder}
if [ -e {cluster_folder} ]; then
    others=$(find {cluster_folder} -mindepth 1 -maxdepth 1 ! -name env ! -name {mark})
    [ -z "$others" ] || exit 0
fi
remove {cluster_folder}
exec 9<{machine_lock_path}
flock 9
for user in {users}; do
    if getent passwd $user | cut -d: -f5 | grep -qxF {comment}; then
        # userdel refuses while any process has the user's ID, even one that is about to exit.
        # With setsid, it finishes even if this script is killed.
        polls=0 force=
        until errors=$(setsid userdel $force $user 2>&1); do
            polls=$((polls + 1))
            if [ $polls -gt {user_seconds} ]; then echo "$errors" >&2; exit 1; fi
            if [ -n "$(processes $user)" ]; then sleep 1; else force=--force; fi
        done
        echo "{changed}user $user"
    fi
done
# An interrupted package install leaves this file behind, and it keeps services from starting.
if [ -w /usr/sbin ] && grep -qs faultline /usr/sbin/policy-rc.d; then
    rm -f /usr/sbin/policy-rc.d
    echo '{changed}/usr/sbin/policy-rc.d'
fi
# Remove the base directory only if it contains nothing but our marker file.
if [ -e {base}/{mark} ] && [ "$(ls -A {base})" = {mark} ]; then
    rm {base}/{mark}
    rmdir {base}
    echo '{changed}{base}'
fi
"""


class NotRemoved(CommandError):
    """Part of a host could not be removed."""

    kind = "destroy"


@dataclass(frozen=True)
class Scope:
    """The hosts to remove, and the hosts whose copies of the results will remain.

    `is_everything` means that the user asked to delete the whole cluster, results included.
    """

    doomed: list[Host]
    remaining: list[Host]
    is_everything: bool = False

    @property
    def must_keep_results(self) -> bool:
        """True if the removal has to be checked, because it could lose results by accident."""
        return bool(self.doomed) and not self.is_everything


def run(
    inventory: Inventory,
    hosts: Sequence[Host],
    listener: Listener,
    *,
    yes: bool,
    force: bool = False,
    forget: bool = False,
    is_limited: bool = False,
) -> Result[Recap]:
    """Ask for confirmation unless `yes` is set, call `destroy` and say what became of each host."""
    names = [host.name for host in hosts]
    if not yes:
        targets = ", ".join(names) or "the orphaned hosts"
        listener.confirm("destroy", f"Destroy {targets} in cluster {inventory.cluster.name}?")

    with Reporter(names, listener.out) as reporter:
        destroy(inventory, list(hosts), reporter, force=force, forget=forget, is_limited=is_limited)

    for name, counts in reporter.counts.items():
        reporter.conclude(name, "removed" if counts.changed else "nothing to remove")
    return reporter.result()


def destroy(
    inventory: Inventory,
    hosts: list[Host],
    reporter: Reporter,
    *,
    force: bool,
    forget: bool,
    is_limited: bool = False,
) -> None:
    """Remove `hosts`, or the orphaned hosts if it is empty, and report the changes and failures.

    A failure on one host does not stop the others.

    An orphan is a host that is no longer in the inventory. Removing all hosts also removes the
    orphans, because there would be no way to find them afterward.

    - `is_limited`: the user named the hosts, so no others may be removed.
    - `forget`: drop unreachable orphans from the list of members, instead of failing.

    Raises ProvisionError if another `fab provision` or `fab destroy` is running. Unless `force` is
    true, raises LastCopy if a result would be lost. Raises NotRemoved if the cluster only exists
    under another name or user.
    """
    with (
        cluster_lock(inventory.cluster.name),
        Hosts(inventory, may_differ=True, any_version=True) as cluster,
    ):
        scope = _scope(cluster, hosts, is_limited=is_limited)
        if not scope.doomed:
            reporter.note(f"Cluster {inventory.cluster.name} has no orphaned hosts.")

        removed = _clear_hosts(inventory, scope, reporter, force=force, forget=forget)
        if capabilities(inventory).has_namespace:
            _remove_namespaces(inventory, scope, removed, reporter)
        else:
            data_link.remove_if_unused(inventory)

        only_orphans = not hosts
        if only_orphans:
            _remove_from_rosters(cluster, [host.name for host in removed])
        else:
            _report_other_clusters(cluster, reporter)


def _scope(cluster: Hosts, hosts: list[Host], *, is_limited: bool) -> Scope:
    """Decide which hosts to remove. If `hosts` is empty, remove the orphans.

    An orphan is a host that still exists but is no longer in the inventory. `is_limited` means that
    the user named the hosts, so no others may be removed.
    """
    inventory = cluster.inventory
    if not hosts:
        orphans = rosters.orphans(inventory, cluster.read_rosters())
        return Scope(doomed=orphans, remaining=list(inventory.hosts))

    remaining = [host for host in inventory.hosts if host not in hosts]
    if remaining:
        return Scope(doomed=hosts, remaining=remaining)

    # `hosts` covers the whole inventory.
    orphans = rosters.orphans(inventory, cluster.read_rosters())
    if not is_limited:
        return Scope(doomed=[*hosts, *orphans], remaining=[], is_everything=True)
    if orphans:
        return Scope(doomed=hosts, remaining=orphans)
    if len(hosts) == 1:  # the user may just want to rebuild the only host, and keep the results
        return Scope(doomed=hosts, remaining=[])
    return Scope(doomed=hosts, remaining=[], is_everything=True)


def _report_other_clusters(cluster: Hosts, reporter: Reporter) -> None:
    """Point out related clusters, which exist under another name or belong to another user.

    Raises NotRemoved if there was nothing to remove, but this inventory created such a cluster.
    """
    related = other_clusters.find(cluster)
    from_this_inventory = [other for other in related if other.is_ours]

    cluster_existed = any(counts.changed or counts.failed for counts in reporter.counts.values())
    if cluster_existed:
        for other in from_this_inventory:
            reporter.note(other.description)
    elif from_this_inventory:
        descriptions = " ".join(other.description for other in from_this_inventory)
        raise NotRemoved(f"Nothing was removed. {descriptions}")
    else:  # the user may have meant any of the related clusters
        for other in related:
            reporter.note(other.description)


def _remove_from_rosters(cluster: Hosts, names: list[str]) -> None:
    """Remove hosts from the rosters. Unreachable hosts are updated by the next `fab provision`."""
    inventory = cluster.inventory

    def write(host: Host) -> None:
        roster = cluster.rosters[host.name].without(names)
        cluster.connector(host).put(roster.encode(), f"{inventory.folder(host)}/etc/{ROSTER}")

    if names:
        cluster.each(write, [host for host in inventory.hosts if host.name in cluster.rosters])


def _clear_hosts(
    inventory: Inventory, scope: Scope, reporter: Reporter, *, force: bool, forget: bool
) -> list[Host]:
    """Remove the processes and files of the doomed hosts. Return the hosts where that worked."""
    # The reporter was created before the orphans were found, so update its list of hosts.
    reporter.counts = {host.name: StepCounts() for host in scope.doomed}

    orphans = rosters.unlisted(inventory, [*scope.doomed, *scope.remaining])
    with (
        in_any_state(inventory.with_hosts(orphans)) as cluster,
        exclusive_hosts(cluster, scope.doomed),
    ):
        if scope.must_keep_results:
            remedy = _remedy(inventory, scope)
            errors = _remove_guarded(cluster, scope, reporter, remedy, force=force)
        else:
            errors = _remove_hosts(cluster, scope.doomed, reporter)

        for orphan in orphans:
            is_unreachable = isinstance(errors.get(orphan.name), ConnectionFailed)
            if is_unreachable:
                _give_up_on(orphan, errors, reporter, forget=forget)

        for name, error in errors.items():
            reporter.fail(name, error)
    return [host for host in scope.doomed if host.name not in errors]


def _give_up_on(
    orphan: Host, errors: dict[str, Exception], reporter: Reporter, *, forget: bool
) -> None:
    """Drop the error of an unreachable orphan if `forget` is set, or else suggest --forget."""
    if forget:
        del errors[orphan.name]
        reporter.event(orphan.name, "changed", "forgotten, because it is unreachable")
    else:
        errors[orphan.name] = ConnectionFailed(f"{errors[orphan.name]} {GONE}")


def _remove_namespaces(
    inventory: Inventory, scope: Scope, cleared: list[Host], reporter: Reporter
) -> None:
    """Remove the network namespaces of the hosts whose processes and files are gone."""
    is_cluster_gone = not scope.remaining and all(host in cleared for host in inventory.hosts)
    if is_cluster_gone:
        removed = namespaces.remove(inventory)  # also those that no roster lists
    else:
        removed = namespaces.remove(inventory, cleared)

    for host in cleared:
        if inventory.namespace(host) in removed:
            reporter.counts[host.name].changed += 1
        else:
            reporter.counts[host.name].ok += 1


def _remedy(inventory: Inventory, scope: Scope) -> str:
    """Tell the user how to keep a result that only the doomed hosts have."""
    has_receiver = any(host in inventory.redis_hosts for host in scope.remaining)
    return COPY if has_receiver and inventory.cluster.counting else EXPORT


def _remove_guarded(
    cluster: Hosts, scope: Scope, reporter: Reporter, remedy: str, *, force: bool
) -> dict[str, Exception]:
    """Remove the doomed hosts unless a result would be lost. Return the errors by host name."""
    with guarding(cluster, force=force, warn=reporter.note) as guard:
        if force:  # do not ask the hosts for their results, because a broken host may never answer
            return _remove_hosts(cluster, scope.doomed, reporter)

        removal = last_copies(cluster, scope.doomed, scope.remaining, remedy=remedy, archives=True)
        guard.check(removal.risks, "Nothing was removed.")

        connection_errors = removal.unreachable
        reachable = [host for host in scope.doomed if host.name not in connection_errors]
        removal_errors = _remove_hosts(cluster, reachable, reporter)
        return connection_errors | removal_errors


def _remove_hosts(cluster: Hosts, hosts: list[Host], reporter: Reporter) -> dict[str, Exception]:
    """Remove hosts in parallel, and return the errors by host name."""
    outcomes = cluster.each(lambda host: _HostRemoval(cluster, host, reporter).run(), hosts)
    _, errors = split_results(outcomes)
    return errors


class _HostRemoval:
    """The steps that remove one host's processes and files."""

    def __init__(self, cluster: Hosts, host: Host, reporter: Reporter) -> None:
        self._cluster = cluster
        self._inventory = cluster.inventory
        self._host = host
        self._reporter = reporter
        self._connector = cluster.connector(host)
        self._outside = self._connector.lacks_network  # the data directory may still exist
        self._counts = reporter.counts[host.name]
        self._values = script_values(self._inventory, host)

    def run(self) -> None:
        """Run all steps. Raises NotRemoved or ConnectorError at the first one that fails."""
        contents = self._step("verify the data directory", INSPECT.format(**self._values))
        has_python = HAS_PYTHON in contents
        # Without Python or a directory, the host has never run anything of ours.
        needs_agent = has_python or HAS_FOLDER in contents

        if needs_agent:
            self._heal_faults()
        self._step("remove the systemd unit", UNIT.format(**self._values))
        if needs_agent:
            self._stop_everything(has_disk=HAS_DISK in contents)
        self._step("remove directories and users", FOLDERS.format(**self._values))

        if not self._counts.changed:
            self._counts.ok += 1

    def _heal_faults(self) -> None:
        request = HealEverything(force=True, command_seconds=CUSTOM_HEAL_SECONDS)
        try:
            self._request("heal active faults", request)
        except NotRemoved:
            # On local hosts, the remaining steps heal the faults anyway. Partitions disappear with
            # the namespace or directory, and limits with the processes and cgroups.
            if not self._connector.is_local:
                raise

    def _stop_everything(self, *, has_disk: bool) -> None:
        """End the host's processes, and release what they have used."""
        self._request("stop all processes", TerminateAll(users=self._inventory.users, now=True))
        self._request("stop the other agents", EndAgents(marker=MARK))

        if has_disk:
            self._request("unmount the disk", ManageDisk(step="remove"))
            self._counts.changed += 1

        group = f"{self._inventory.cluster.name}/{self._host.name}"
        self._counts.changed += self._request("remove cgroups", RemoveCgroups(group=group))

    def _request[R](self, description: str, request: Request[R]) -> R:
        """Send a request to the host's agent. Raises NotRemoved if it fails."""
        self._reporter.event(self._host.name, "begin", description)
        try:
            return self._cluster.call(self._host, request, outside=self._outside)
        except AgentError as error:
            lacks_python = error.cause == "not_provisioned"
            raise self._failure(description, NO_PYTHON if lacks_python else error.reason) from None

    def _step(self, description: str, script: str) -> list[str]:
        """Run a script on the host, count what it removed and return the lines that it printed.

        Raises NotRemoved if it fails.
        """
        self._reporter.event(self._host.name, "begin", description)
        done = self._connector.run(script, outside=self._outside, check=False, timeout=STEP_SECONDS)

        lines = done.stdout.splitlines()
        self._counts.changed += sum(line.startswith(CHANGED) for line in lines)
        if done.exit_code != 0:
            raise self._failure(description, done.stderr.strip() or "no message")
        return lines

    def _failure(self, description: str, reason: str) -> NotRemoved:
        return NotRemoved(
            f"{self._host.name}: Could not {description}: {sentence(reason[-OUTPUT_CHARACTERS:])}"
            " Fix the problem and run `fab destroy` again."
        )


def script_values(inventory: Inventory, host: Host) -> dict[str, str]:
    """Return the values that fill the placeholders in the removal scripts."""
    cluster = inventory.cluster.name
    # The default user may be left over from before [workers] user was set.
    users = [inventory.redis_user, inventory.default_worker_user]
    return {
        "python": python(inventory),
        "folder": inventory.folder(host),
        "cluster_folder": inventory.cluster_folder(host),
        "base": host.data,
        "users": " ".join(users),
        "user_seconds": str(USER_SECONDS),
        "comment": quote(user_comment(cluster)),
        "unit": unit_name(cluster),
        "unit_path": unit_path(cluster),
        "format": str(FORMAT),
        "format_path": format_path(inventory.folder(host)),
        "newer": quote(f"The host {NEWER_VERSION}"),
        "changed": CHANGED,
        "machine_lock_path": MACHINE_LOCK_PATH,
        "mark": MARK,
        "not_ours": NOT_OURS.format(mark=MARK),
        "ours": OURS,
        "unlock": join(UNLOCK_DIRECTORIES),
    }
