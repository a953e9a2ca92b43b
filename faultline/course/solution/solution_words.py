"""Read the most frequent words from one of a solution's replicas."""

from __future__ import annotations

from faultline.cluster.counts.words import Counts
from faultline.cluster.jobs.progress.top_words import table
from faultline.cluster.observe.cluster_status import Status, gather
from faultline.course.solution.driver_requests import ReadCounts
from faultline.course.solution.drivers import Drivers
from faultline_common.reporting.result import Result
from provision.inventory.schema import Host


def top(drivers: Drivers, host: Host, limit: int) -> Result[Counts]:
    """Return a replica's most frequent words, and the state of the job across all replicas."""
    plan = drivers.require_plan()
    status = gather(drivers)  # first, so that the counts are never older than the state
    words = most_frequent(drivers, host, limit)
    return Result(_with_job_state(plan.name, host, words, status), word_lines(host, words))


def most_frequent(drivers: Drivers, host: Host, limit: int) -> list[tuple[str, int]]:
    """Return a replica's top words, with ties in alphabetical order. A limit of 0 returns all."""
    counts = drivers.ask(host, ReadCounts())
    ranking = sorted(counts, key=lambda word: (-counts[word], word))
    return [(word, counts[word]) for word in ranking[: limit or None]]


def word_lines(host: Host, words: list[tuple[str, int]]) -> list[object]:
    """Format a replica's top words as a table with a heading."""
    return [f"The most frequent words on {host.name}:", *table(words)]


def _with_job_state(name: str, host: Host, words: list[tuple[str, int]], status: Status) -> Counts:
    """Combine one replica's words with the state of the job, if any host has reported that."""
    counts = Counts(
        job=name,
        host=host.name,
        words=words,
        applied=status["replicas"][host.name]["applied"],
        total=None,
        complete=False,
        state="unknown",
        waits_for=[],
        unreachable={},
    )
    job = status["job"]
    if job is None:
        return counts

    return counts | {
        "total": job["total"],
        "complete": job["complete"],
        "state": job["state"],
        "waits_for": job["waits_for"],
        "unreachable": job["unreachable"],
        "ended": job["ended"],
        "headline": job["headline"],
        "needs_repair": job["needs_repair"],
        "saved": job["saved"],
    }
