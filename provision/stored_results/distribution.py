"""Copy the cluster's results to the hosts that lack them, as part of provisioning."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from faultline_common.waiting import Deadline, attempts
from faultline_common.wording import plural, sentence
from provision.connect.contract import ConnectorError
from provision.connect.host_to_host import RemoteFile
from provision.connect.hosts import Hosts
from provision.host.supervisord.supervision import REDIS
from provision.inventory.schema import Host
from provision.step_reporter import Reporter
from provision.stored_results import host_reports
from provision.stored_results.host_reports import NoReply, named_jobs
from wc.protocol import holdings
from wc.protocol.holdings import Holdings, lacking
from wc.requests.replica_requests import CatchUp, ListResults

#: How often to ask a host that is catching up, in seconds.
POLL_SECONDS = 0.3
#: How often to ask all hosts what their archives have, in seconds.
ARCHIVE_POLL_SECONDS = 1.0


@dataclass(frozen=True)
class _Transfer:
    """The copying of a job's saved result from one host to another."""

    job: str
    source: Host
    receiver: Host


class Results:
    """The results that a cluster had when provisioning began, which every Redis host must get.

    `cluster` must be able to reach the `sources`, which can include orphaned hosts.
    """

    def __init__(self, cluster: Hosts, sources: Sequence[Host], reporter: Reporter) -> None:
        self._cluster = cluster
        self._inventory = cluster.inventory
        self._sources = sources
        self._reporter = reporter
        self._completed_transfers: set[_Transfer] = set()
        #: The jobs that each host has caught up on, but has yet to publish.
        self._unpublished: dict[Host, list[str]] = {}
        self.survey(ListResults())

    def survey(self, request: ListResults) -> None:
        """Ask the sources what they hold, and keep their replies in `reports`."""
        self.reports = host_reports.collect(self._cluster, self._sources, lambda _: request)
        self._wanted = self.reports.available
        self._current = dict(self.reports.by_host)  # updated as the hosts catch up

    def forget_unsaved(self) -> None:
        """Stop expecting the results that were only in Redis, because it has been emptied."""
        self._wanted = self.reports.saved

    @property
    def has_jobs(self) -> bool:
        """True if the cluster has jobs, or if a host that could not be read may have some."""
        return bool(self.reports.revisions or self.reports.errors)

    def note_lacking(self, hosts: Sequence[Host]) -> None:
        """Say which results `catch_up` would copy."""
        for host in hosts:
            if host in self._inventory.redis_hosts and (jobs := self._lacking(host)):
                self._reporter.note(f"{host.name} would get the results of {named_jobs(jobs)}.")

    def catch_up(
        self, hosts: Sequence[Host], restarted: Mapping[str, Collection[str]], *, must_succeed: bool
    ) -> None:
        """Bring the Redis servers on `hosts` up to date, and report any that cannot catch up.

        `restarted` lists the restarted programs of each host. A restarted Redis must catch up, or
        its host fails. Any other Redis gets a single attempt. With `must_succeed`, every Redis must
        catch up.
        """
        is_needed = must_succeed or self.has_jobs or bool(self.reports.deleted)
        if not is_needed:
            return

        def update(host: Host) -> None:
            is_restarted = REDIS in restarted[host.name]
            if is_restarted or must_succeed:
                self._catch_up_or_fail(host, is_restarted=is_restarted)
            elif self._lacking(host):
                self._try_to_catch_up(host)

        servers = [host for host in hosts if host in self._inventory.redis_hosts]
        self._reporter.successes(self._cluster.each(update, servers))

    def await_publication(self) -> None:
        """Wait until the hosts that have caught up have published the results."""
        publishing = [host for host, jobs in self._unpublished.items() if jobs]
        self._cluster.each(self._await_publication_on, publishing)

        # Waiting has updated `_unpublished`, so anything that is left did not finish in time.
        for host, jobs in self._unpublished.items():
            if jobs:
                self._reporter.note(
                    f"{host.name} has the counts of {named_jobs(jobs)}, but has not published them"
                    f" yet. Run `fab status --job {jobs[0]}` to see what it is waiting for."
                )

    def _await_publication_on(self, host: Host) -> None:
        for _ in attempts(self._inventory.cluster.ready_seconds, POLL_SECONDS):
            results = plural(len(self._unpublished[host]), "result")
            self._reporter.waiting(host.name, f"publishing {results}")

            report = host_reports.call(self._cluster, host, ListResults())
            self._unpublished[host] = report.unpublished
            if not report.unpublished:
                return

    def await_archives(self, hosts: Sequence[Host]) -> None:
        """Wait until these hosts have refilled their archives, as long as they make progress.

        After that, the next host can be replaced.
        """
        if not self.reports.revisions or len(self._inventory.origins) == 1:
            return

        seconds = self._inventory.cluster.ready_seconds
        deadline = Deadline(seconds)
        fewest_missing = math.inf
        while missing := self._missing_from_archives(hosts):
            if missing.total() < fewest_missing:
                fewest_missing = missing.total()
                deadline = Deadline(seconds)
            if deadline.has_passed:
                break

            for name, count in missing.items():
                self._reporter.waiting(name, f"copying {plural(count, 'archived split')}")
            time.sleep(ARCHIVE_POLL_SECONDS)

        for name, count in missing.items():
            self._reporter.note(
                f"{name} has yet to copy {plural(count, 'split')} from the other hosts' archives."
                " Run `fab provision` again before you replace another host."
            )

    def _missing_from_archives(self, hosts: Sequence[Host]) -> Counter[str]:
        """Count the splits that each host's archives lack, and that another host can send."""
        drivers = self._inventory.origins
        reports = host_reports.collect(self._cluster, drivers, lambda _: ListResults(archives=True))
        available = reports.archived(drivers)

        missing = Counter[str]()
        for host in hosts:
            for archive in reports.archives_of(host):
                wanted = set(archive.needed).difference(archive.held)
                missing[host.name] += len(wanted & available[archive.job, archive.origin])
        return +missing  # without the hosts that lack nothing

    def _lacking(self, host: Host) -> list[str]:
        """Return the jobs whose results a host does not have, according to its latest report."""
        report = self._current.get(host.name, Holdings())
        jobs = lacking(self._wanted, report.saved, report.served)
        return [job for job in jobs if job not in report.deleted]

    def _catch_up_or_fail(self, host: Host, *, is_restarted: bool) -> None:
        seconds = self._inventory.cluster.ready_seconds
        if problems := self._catch_up(host, seconds, is_restarted=is_restarted):
            raise ConnectorError(_not_caught_up("The host", problems))

    def _try_to_catch_up(self, host: Host) -> None:
        if problems := self._catch_up(host, seconds=0, is_restarted=False):
            self._reporter.note(_not_caught_up(host.name, problems))

    def _catch_up(self, host: Host, seconds: float, *, is_restarted: bool) -> list[str]:
        """Copy the missing results to a host. Return the problems that remain, if any."""
        missing_before = self._lacking(host)
        # A Redis that was restarted also needs the data of the jobs that are still running.
        request = CatchUp(deleted=self.reports.deleted, running=is_restarted)
        try:
            problems = self._repeat_until_complete(host, request, seconds)
        except NoReply as error:
            return [error.reason]

        copied = set(missing_before) - set(self._lacking(host))
        if copied:
            self._reporter.event(host.name, "changed", f"copy the results of {named_jobs(copied)}")
        if not problems:
            self._unpublished[host] = self._current[host.name].unpublished
        return problems

    def _repeat_until_complete(self, host: Host, request: CatchUp, seconds: float) -> list[str]:
        """Send `request` and copy the missing results to a host, until the host has caught up.

        Give up after `seconds` without progress. Return the problems that remain, if any.
        """
        activity = f"catching up on {plural(len(self.reports.revisions), 'job')}"
        deadline = Deadline(seconds)
        while True:
            self._reporter.waiting(host.name, activity)
            report = host_reports.call(self._cluster, host, request)
            self._current[host.name] = report

            missing_jobs = self._lacking(host)
            has_copied, copy_errors = self._copy_all(missing_jobs, host)
            if has_copied:
                deadline = Deadline(seconds)
                continue  # the next request makes the host load the new files

            problems = _describe_missing(missing_jobs, copy_errors) + report.errors
            if not problems or deadline.has_passed:
                return problems
            time.sleep(POLL_SECONDS)

    def _copy_all(self, jobs: list[str], receiver: Host) -> tuple[bool, list[str]]:
        """Copy the saved results of `jobs` to a host, each from the first source that works.

        Return whether anything was copied, and the error of each failed attempt.
        """
        has_copied = False
        errors = []
        for job in jobs:
            for source in self._untried_sources(job, receiver):
                try:
                    self._copy(_Transfer(job, source, receiver))
                except ConnectorError as error:
                    errors.append(f"Could not copy job {job} from {source.name}. {error}")
                else:
                    has_copied = True
                    break
        return has_copied, errors

    def _untried_sources(self, job: str, receiver: Host) -> list[Host]:
        """Return the holders of a result, unless their file has already been sent to `receiver`."""
        return [
            source
            for source in self._holders(job)
            if _Transfer(job, source, receiver) not in self._completed_transfers
        ]

    def _copy(self, transfer: _Transfer) -> None:
        """Copy a saved result between two hosts. Raises ConnectorError if that fails."""
        activity = f"copying job {transfer.job} from {transfer.source.name}"
        self._reporter.waiting(transfer.receiver.name, activity)

        original = self._saved_file(transfer.source, transfer.job)
        original.copy_to(self._saved_file(transfer.receiver, transfer.job))
        self._completed_transfers.add(transfer)

    def _holders(self, job: str) -> list[Host]:
        """Return the sources that have saved the wanted version of a result."""
        wanted = {job: self._wanted[job]}
        answered = [host for host in self._sources if host.name in self._current]
        return [host for host in answered if not lacking(wanted, self._current[host.name].saved)]

    def _saved_file(self, host: Host, job: str) -> RemoteFile:
        folder = self._inventory.folder(host)
        path = holdings.saved_path(Path(folder, "jobs"), job)
        return RemoteFile(self._cluster.connector(host), folder, self._inventory.worker_user, path)


def _describe_missing(jobs: list[str], copy_errors: list[str]) -> list[str]:
    """Name the `jobs` that a host is missing, if any, followed by the first copy error."""
    if not jobs:
        return []
    return [f"It is missing {named_jobs(jobs)}.", *copy_errors[:1]]


def _not_caught_up(subject: str, problems: list[str]) -> str:
    causes = " ".join(map(sentence, problems))
    return f"{subject} has not caught up. {causes} Fix the cause, and run `fab provision` again."
