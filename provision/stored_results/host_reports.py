"""Ask the hosts which results they hold.

Unlike other commands, `provision` and `destroy` must cope with hosts that are damaged, run another
version or are only partly set up. If such a host has data that it cannot describe, the result is an
error rather than a guess.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from msgspec import structs

from faultline_common.reporting.formats import format_list
from faultline_common.wording import sentence
from faultline_migrations import FORMAT
from provision.agent.data_files import DataFiles, ListDataFiles, ReadFormat
from provision.connect.agent import AgentError
from provision.connect.contract import ConnectorError
from provision.connect.hosts import Hosts, split_results
from provision.connect.rosters import OTHER_VERSION
from provision.connect.writable_disks import require_writable_disk
from provision.host.probes import server_commands
from provision.inventory.schema import Host
from wc.protocol import server_address
from wc.protocol.holdings import ArchivedSplits, Holdings, Versions, newest
from wc.requests.replica_requests import CatchUp, ListResults
from wc.requests.word_count_request import WordCountRequest

#: The maximum number of jobs to name in a message.
SHOWN = 20


class NoReply(ConnectorError):
    """A host is reachable, but its word count did not answer a request."""

    def __init__(self, host: Host, reason: str) -> None:
        super().__init__(f"{host.name}: {reason}")
        self.reason = reason


@dataclass(frozen=True)
class Reports:
    """What each host holds, or why that is unknown, by host name."""

    by_host: dict[str, Holdings]
    errors: dict[str, Exception]

    @property
    def deleted(self) -> dict[str, list[str]]:
        """The tombstones of all hosts."""
        tombstones: dict[str, list[str]] = {}
        for report in self.by_host.values():
            tombstones |= report.deleted
        return tombstones

    @property
    def revisions(self) -> dict[str, int]:
        """The latest revision of each job, whether or not it has finished."""
        deleted = self.deleted
        revisions: dict[str, int] = {}
        for report in self.by_host.values():
            for job in report.jobs.keys() - deleted.keys():
                revisions[job] = max(report.jobs[job], revisions.get(job, 0))
        return revisions

    @property
    def saved(self) -> Versions:
        """The latest version of each result that is in an intact file."""
        return self.latest(report.saved for report in self.by_host.values())

    @property
    def available(self) -> Versions:
        """The latest version of each result that is in an intact file or in a replica."""
        served = [report.served for report in self.by_host.values()]
        return self.latest([self.saved, *served])

    @property
    def at_risk(self) -> Versions:
        """The latest version of each result that any host may have."""
        return self.latest(report.at_risk for report in self.by_host.values())

    @property
    def unmergeable(self) -> set[str]:
        """The jobs that only store totals, and so cannot have several replicas."""
        jobs: set[str] = set()
        for report in self.by_host.values():
            jobs.update(report.unmergeable)
        return jobs - self.deleted.keys()

    @property
    def problems(self) -> dict[str, str]:
        """The reason for each missing or incomplete report, by host name."""
        problems = {name: str(error) for name, error in self.errors.items()}
        for name, report in self.by_host.items():
            if report.errors:
                problems[name] = " ".join(map(sentence, report.errors))
        return problems

    def archived(self, hosts: Iterable[Host]) -> dict[tuple[str, str], set[int]]:
        """Return the splits that any of these hosts has archived, by job and origin."""
        splits = defaultdict[tuple[str, str], set[int]](set)
        for host in hosts:
            for archive in self.archives_of(host):
                splits[archive.job, archive.origin].update(archive.held)
        return splits

    def archives_of(self, host: Host) -> list[ArchivedSplits]:
        """Return a host's archives, except those of deleted jobs."""
        report = self.by_host.get(host.name, Holdings())
        deleted = self.deleted
        return [archive for archive in report.archives if archive.job not in deleted]

    def latest(self, lists: Iterable[Versions]) -> Versions:
        """Return the latest version of each result in the lists, except for deleted jobs."""
        deleted = self.deleted
        return {job: version for job, version in newest(lists).items() if job not in deleted}


def named_jobs(jobs: Collection[str]) -> str:
    """Format job names for use in a sentence: `job a`, `jobs a and b`."""
    names = sorted(jobs)[:SHOWN]
    if len(jobs) > SHOWN:
        names.append(f"{len(jobs) - SHOWN:,} more")
    noun = "job" if len(jobs) == 1 else "jobs"
    return f"{noun} {format_list(names)}"


def collect(
    cluster: Hosts,
    hosts: Iterable[Host],
    request_for: Callable[[Host], ListResults] = lambda _: ListResults(),
) -> Reports:
    """Ask several hosts at once for their reports."""
    replies = cluster.each(lambda host: _read(cluster, host, request_for(host)), hosts)
    return Reports(*split_results(replies))


def _read(cluster: Hosts, host: Host, request: ListResults) -> Holdings:
    """Return a host's report. Raises ConnectorError if it may have data that it cannot describe."""
    # A host whose namespace is gone must stay offline. Its addresses would lead to other machines.
    is_offline = cluster.connector(host).lacks_network
    try:
        return call(cluster, host, structs.replace(request, offline=is_offline))
    except NoReply:
        files = data_files(cluster, host)
        has_data = files["jobs"] or files["has_redis_files"]
        if has_data:
            raise
        return Holdings()  # the host cannot reply, but has no data to lose


def call[R](cluster: Hosts, host: Host, request: WordCountRequest[R]) -> R:
    """Send a request to a host's word count.

    Raises NoReply if the request fails, or another ConnectorError if the host is unreachable.
    """
    if isinstance(request, CatchUp) or (isinstance(request, ListResults) and request.save):
        require_writable_disk(cluster, host)

    folder = cluster.inventory.folder(host)
    word_count = server_address.destination(folder, cluster.inventory.worker_user)
    outside = isinstance(request, ListResults) and request.offline

    try:
        if cluster.call(host, ReadFormat(), outside=outside) != FORMAT:
            raise NoReply(host, f"It {OTHER_VERSION}")
        return cluster.call(host, request, destination=word_count, outside=outside)
    except AgentError as error:
        raise NoReply(host, sentence(error.reason)) from None


def data_files(cluster: Hosts, host: Host) -> DataFiles:
    """Look at a host's disk without running any of its code. Raises ConnectorError on failure."""
    connector = cluster.connector(host)
    outside = connector.lacks_network
    python = server_commands.python(cluster.inventory)
    try:
        return cluster.call(host, ListDataFiles(), python=python, outside=outside)
    except AgentError:
        # A machine that was never provisioned may not have Python. It has no data directory either.
        test_folder = shlex.join(["test", "-e", cluster.inventory.folder(host)])
        done = connector.run(test_folder, check=False, outside=outside)
        if done.exit_code == 1:  # the directory does not exist
            return DataFiles(jobs=[], has_redis_files=False)
        raise
