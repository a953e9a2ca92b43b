"""Compare the replicas from their hosts' answers, and put what they are missing into words."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural
from wc.crdt.comparison import Comparison, Holding, Reading, Splits
from wc.protocol.host_state import HostState

#: Whether each host can connect to each host, as {source: {destination: is reached}}.
Links = Mapping[str, Mapping[str, bool]]


def compare(job: str, answers: Mapping[str, HostState], links: Links) -> Comparison:
    """Compare the replicas of a job. ``links`` is empty if the network has not been probed."""
    readings = {}
    unread = {}
    for host, answer in answers.items():
        report = answer.job
        if not answer.reachable or answer.error:
            unread[host] = answer.error or "no reason given"
        elif not report or report.name != job:  # for example, after a wipe
            readings[host] = Reading(Holding(), cut_off_from=hosts_cut_off_from(host, links))
        elif report.dots is None:
            unread[host] = answer.refuses or "It did not report which splits it has."
        else:
            earlier_dots = report.earlier_dots
            readings[host] = Reading(
                Holding.decode(report.dots),
                earlier=Holding.decode(earlier_dots) if earlier_dots else None,
                digests={name: origin.digest for name, origin in report.origins.items()},
                twice=Splits.decode(report.dots, "twice"),
                cut_off_from=hosts_cut_off_from(host, links),
            )
    return Comparison(readings, unread)


def differing_jobs(answers: Mapping[str, HostState]) -> list[str]:
    """Return the jobs that do not have the same digest on all of the replicas that responded."""
    replicas = [answer.digests for answer in answers.values() if answer.digests is not None]
    jobs = sorted({job for digests in replicas for job in digests})
    return [job for job in jobs if len({digests.get(job) for digests in replicas}) > 1]


def hosts_cut_off_from(destination: str, links: Links) -> list[str]:
    """Return the hosts that tried to connect to ``destination`` and failed."""
    return [source for source, reached in links.items() if reached.get(destination) is False]


def describe(holding: Holding, unit: str = "split") -> str:
    """Return a phrase like `8 splits and 1 retraction`, or "" for an empty holding."""
    amounts = {unit: len(holding.applied), "retraction": len(holding.retracted)}
    return format_list(plural(count, noun) for noun, count in amounts.items() if count)


def describe_missing(missing: Mapping[str, Holding], unit: str = "split") -> str:
    """Return a phrase like `h3 is missing 8 splits, and h1 and h2 are each missing 4 splits`.

    The phrase is empty if nothing is missing.
    """
    replicas_by_amount = defaultdict(list)
    for name in sorted(missing, key=lambda name: len(missing[name]), reverse=True):
        if amount := describe(missing[name], unit):
            replicas_by_amount[amount].append(name)

    clauses = []
    for amount, names in replicas_by_amount.items():
        verb = "is" if len(names) == 1 else "are each"
        clauses.append(f"{format_list(names)} {verb} missing {amount}")
    return ", and ".join(clauses) if len(clauses) == 2 else format_list(clauses)
