"""The guard, which every command must pass if it deletes results as a side effect.

    with guarding(cluster, force=force, warn=listener.warn) as guard:
        removal = last_copies(cluster, doomed, others, remedy=COPY)
        guard.check(removal.risks, "Nothing was removed.")
        ...  # delete the data

There are three rules:

1. The command looks at the cluster and deletes the data under one lock, so two commands cannot
   each rely on a copy that the other is about to delete.
2. A copy only counts if its host has just found it intact.
3. A question that cannot be answered is a risk too. Only --force accepts a risk.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import reasons
from provision.clusters.exclusive import results_lock
from provision.connect.contract import ConnectionFailed
from provision.connect.hosts import Hosts
from provision.inventory.schema import Host, Inventory
from provision.stored_results import host_reports
from provision.stored_results.host_reports import Reports, named_jobs
from wc.protocol.holdings import UNKNOWN_VERSION, Versions, lacking
from wc.requests.replica_requests import ListResults

COPY = "To keep the results, run `fab provision`, which copies them to the other hosts."
EXPORT = "To keep the results, export them with `fab merge-counters --export HOST --file FILE`."
REFILL = "Run `fab provision` to refill the other hosts' archives, and take one host at a time."
RECOUNT = "The totals would be kept, but could then only be changed with `start-job --replace`."
REPAIR = "Heal any faults, or run `fab provision` to repair the host."


class LastCopy(CommandError):
    """A command was refused because it could delete the only copy of a result."""

    kind = "last-copy"


@dataclass(frozen=True)
class Risk:
    """Why a command could lose data, and how the user can avoid that. Both are whole sentences."""

    cause: str
    remedy: str


@dataclass(frozen=True)
class Guard:
    """Decides whether a command may go ahead. Get one from `guarding`."""

    force: bool
    warn: Callable[[str], None]

    def check(
        self, risks: Sequence[Risk], outcome: str, error: type[CommandError] = LastCopy
    ) -> None:
        """Raise `error` if there are any risks, or only warn about them if the command is forced.

        `outcome` tells the user what a refusal means, such as "Nothing was removed."
        """
        if not risks:
            return
        if not self.force:
            remedies = " ".join(dict.fromkeys(risk.remedy for risk in risks))
            raise error(f"{causes(risks)} {outcome} {remedies} To go ahead anyway, add --force.")
        self.warn(f"{causes(risks)} Going ahead as requested.")


@contextmanager
def guarding(
    cluster: Hosts, *, force: bool, warn: Callable[[str], None], dry_run: bool = False
) -> Iterator[Guard]:
    """Wait for any other guarded command to finish, and keep the rest out during the block.

    A forced command takes the lock too, because it could invalidate another command's check.
    """
    if dry_run:
        yield Guard(force, warn)
        return
    with results_lock(cluster, warn):
        yield Guard(force, warn)


def causes(risks: Sequence[Risk]) -> str:
    return " ".join(risk.cause for risk in risks)


@dataclass(frozen=True)
class Removal:
    """The risks of deleting some hosts' data. The `unreachable` hosts must be left alone."""

    risks: list[Risk]
    unreachable: dict[str, Exception]


def last_copies(
    cluster: Hosts,
    doomed: Sequence[Host],
    others: Sequence[Host],
    *,
    remedy: str,
    archives: bool = False,
    dry_run: bool = False,
) -> Removal:
    """Find out whether removing the `doomed` hosts could delete the last copy of a result.

    `others` are the hosts that will remain. They first verify their copies and save any unsaved
    results, except in a dry run. Set `archives` if the doomed hosts would lose their archives too.
    """
    inventory = cluster.inventory

    def request_for(host: Host) -> ListResults:
        if dry_run or host in doomed:
            return ListResults(archives=archives)
        return ListResults(save=_saves_results(inventory, host), force=True, archives=archives)

    reports = host_reports.collect(cluster, [*doomed, *others], request_for)

    risks = []
    unreachable: dict[str, Exception] = {}
    doomed_results_by_host: dict[str, Versions] = {}
    for host in doomed:
        error = reports.errors.get(host.name)
        if isinstance(error, ConnectionFailed):
            unreachable[host.name] = error
            continue

        results = _possible_results(inventory, host, reports)
        if results is None:  # there is no way to tell
            risks.append(unknown_results(reports, host, REPAIR))
        else:
            doomed_results_by_host[host.name] = results

    # A job's result is lost unless a remaining host has the same version, or a later one.
    doomed_results = reports.latest(doomed_results_by_host.values())
    remaining_copies = [_copies(inventory, host, reports, dry_run=dry_run) for host in others]
    lost_jobs = lacking(doomed_results, *remaining_copies)
    if lost_jobs:
        risks.append(Risk(_describe_loss(lost_jobs, doomed_results_by_host, reports), remedy))
    elif archives:
        risks += _last_archives(inventory, doomed, others, reports)
    return Removal(risks, unreachable)


def _last_archives(
    inventory: Inventory, doomed: Sequence[Host], others: Sequence[Host], reports: Reports
) -> list[Risk]:
    """Return a risk if a job could no longer be revised without the doomed hosts' archives."""
    drivers = {host.name for host in inventory.origins}
    remaining = reports.archived(others)

    holders = set()
    jobs = set()
    for host in doomed:
        for archive in reports.archives_of(host):
            is_revisable = drivers.issuperset(archive.origins)
            at_risk = set(archive.held).intersection(archive.needed)
            if is_revisable and at_risk - remaining[archive.job, archive.origin]:
                holders.add(host.name)
                jobs.add(archive.job)
    if not jobs:
        return []

    cause = (
        f"`retract` and `start-job --update` need the counts of each file in {named_jobs(jobs)},"
        f" and some of them were only found in the archive on {format_list(sorted(holders))}."
    )
    has_other_driver = any(host.name in drivers for host in others)
    return [Risk(cause, REFILL if has_other_driver else RECOUNT)]


def unknown_results(reports: Reports, host: Host, remedy: str) -> Risk:
    """Return the risk of deleting the data of a host that could not say what it has."""
    reason = reasons({host.name: reports.problems[host.name]})
    return Risk(f"Cannot tell which results would be lost. {reason}", remedy)


def _saves_results(inventory: Inventory, host: Host) -> bool:
    return host in inventory.redis_hosts and inventory.redis.durability != "none"


def _possible_results(inventory: Inventory, host: Host, reports: Reports) -> Versions | None:
    """Return the results that a host may have, or None if there is no way to tell."""
    report = reports.by_host.get(host.name)
    if report is None:
        return None
    if not report.errors or host not in inventory.redis_hosts:
        return report.at_risk

    # Its Redis did not answer, and may have any result that some host has a record of.
    return reports.at_risk if _saves_results(inventory, host) else None


def _copies(inventory: Inventory, host: Host, reports: Reports, *, dry_run: bool) -> Versions:
    """Return the results that would survive on a host if all other hosts were removed."""
    report = reports.by_host.get(host.name)
    if report is None:
        return {}

    can_save = _saves_results(inventory, host) and not report.errors
    if dry_run and can_save:
        return reports.latest([report.copies, report.served])  # a real run would save them
    return report.copies


def _describe_loss(
    lost_jobs: list[str], results_by_host: dict[str, Versions], reports: Reports
) -> str:
    """Say which hosts have the only copy of the `lost_jobs`."""
    holders = []
    is_uncertain = False
    for name, version_by_job in results_by_host.items():
        if any(job in version_by_job for job in lost_jobs):
            holders.append(name)
            if UNKNOWN_VERSION in version_by_job.values():
                is_uncertain = True

    if is_uncertain:
        verb = "may have"
    elif len(holders) == 1:
        verb = "has"
    else:
        verb = "have"

    text = f"{format_list(holders)} {verb} the only copy of {named_jobs(lost_jobs)}."
    if problems := reports.problems:
        text += f" {format_list(list(problems))} could not be fully checked. {reasons(problems)}"
    return text
