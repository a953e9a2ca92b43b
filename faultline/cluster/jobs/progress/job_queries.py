"""Ask the hosts what their replicas know about a job, and build its JobState from the answers."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from faultline.cluster.faults.network import reachability
from faultline.cluster.jobs.progress.job_state import JobState, merge_troubles
from faultline.cluster.jobs.progress.pending_steps import most_advanced_origins, with_pending_steps
from faultline.cluster.wc_client import replica_drift
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.cluster.wc_client.replica_drift import Links
from provision.inventory.schema import Host
from wc.crdt import bitmap
from wc.crdt.comparison import Comparison
from wc.protocol.host_state import HostState, JobFacts
from wc.protocol.job_progress import HostProgress
from wc.requests.job_requests import ReadState

#: How long to wait for a connection when looking for the cause of a stall, in seconds.
PROBE_SECONDS = 0.4


def ask(cluster: JobHosts, name: str, hosts: Iterable[Host] | None = None) -> dict[str, HostState]:
    """Fetch a job's state from the given hosts, or from all replica hosts by default.

    An empty ``name`` selects the latest job. If a replica seems to be missing splits, the hosts are
    asked again to confirm it.
    """
    answers = _ask_once(cluster, name, cluster.inventory.replicas if hosts is None else hosts)
    comparison = replica_drift.compare(name or latest(answers.values()), answers, links={})
    if any(comparison.missing.values()):
        return recheck(cluster, answers)
    return answers


def recheck(cluster: JobHosts, answers: Mapping[str, HostState]) -> dict[str, HostState]:
    """Ask the hosts again, to tell missing splits from commits that were still in flight.

    Hosts are not read at the same moment, so a replica can seem to be behind just because it was
    read first. A split only counts as missing if it is still absent from the second reading.
    """
    name = latest(answers.values())
    earlier_reports = facts_of(name, answers)
    hosts = [cluster.inventory.host(host) for host in earlier_reports]
    new_answers = {**answers, **_ask_once(cluster, name, hosts)}

    for host, report in facts_of(name, new_answers).items():
        report.earlier_dots = earlier_reports[host].dots
    return new_answers


def _ask_once(cluster: JobHosts, name: str, hosts: Iterable[Host]) -> dict[str, HostState]:
    results = cluster.call_each(hosts, ReadState(job=name))
    return {
        host: unanswered(answer) if isinstance(answer, HostError) else answer
        for host, answer in results.items()
    }


def diagnose(cluster: JobHosts, name: str, answers: Mapping[str, HostState]) -> JobState | None:
    """Like `job_state`, but also probe the network if a partition may be holding the job up."""
    job = job_state(name, answers)
    if job is None or job.ended or job.silent:
        return job

    if job.troubles or job.substitutes or any(job.comparison.missing.values()):
        rows = reachability.measure(cluster, PROBE_SECONDS).rows
        return job_state(name, answers, reachability.reached_by_host(rows))
    return job


def unanswered(error: HostError) -> HostState:
    """Return a placeholder state for a host that did not respond."""
    return HostState(error=error.reason)


def latest(answers: Iterable[HostState]) -> str:
    """Return the name of the newest job in the hosts' answers, or an empty string."""
    reports = [answer.job for answer in answers if answer.job]
    newest = max(reports, key=lambda report: report.created, default=None)
    return newest.name if newest else ""


def facts_of(name: str, answers: Mapping[str, HostState]) -> dict[str, JobFacts]:
    """Return each host's report on a job, skipping the hosts that do not have the job."""
    reports = {}
    for host, answer in answers.items():
        report = answer.job
        if report and report.name == name:
            reports[host] = report
    return reports


def job_state(
    name: str, answers: Mapping[str, HostState], links: Links | None = None
) -> JobState | None:
    """Compute a job's state from the hosts' answers. Returns None if no replica has the job."""
    reports = facts_of(name, answers)
    if not reports:
        return None

    comparison = replica_drift.compare(name, answers, links or {})
    silent = {host: comparison.unread[host] for host in answers if not answers[host].reachable}
    refusing = [host for host, answer in answers.items() if answer.refuses]
    troubles = {host: report.troubles for host, report in reports.items()}
    streams = [report.stream for report in reports.values() if report.stream]

    job = JobState(
        name=name,
        state="waiting",
        origins=_shares(reports, comparison),
        outcomes={host: facts.outcome for host, facts in reports.items() if facts.outcome},
        silent=silent,
        troubles=merge_troubles(troubles, explained=[*silent, *refusing]),
        # Prefer a host that is still sending.
        stream=min(streams, key=lambda stream: stream["stopped"], default=None),
        answers=answers,
        reports=reports,
        comparison=comparison,
        links=links or {},
    )
    return with_pending_steps(job)


def _shares(reports: Mapping[str, JobFacts], comparison: Comparison) -> dict[str, HostProgress]:
    """Return the progress of each origin's splits, on all replicas together."""
    live_splits = comparison.union.live
    shares = {}
    for name, origin in most_advanced_origins(reports).items():
        if reports.keys() <= comparison.readings.keys():
            applied = bitmap.count(live_splits.of(name))
        else:  # Some replica has only said how many splits it has.
            applied = origin.applied - origin.retracted + origin.retracted_unapplied

        total = None if origin.total is None else origin.total - origin.retracted_total
        shares[name] = HostProgress(
            phase="counting", splits=total, applied=applied, dead=origin.dead
        )
    return shares
