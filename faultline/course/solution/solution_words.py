"""Read the most frequent words from one of a solution's replicas."""

from __future__ import annotations

from faultline.cluster.counts.words import Counts, with_job_state
from faultline.cluster.jobs.progress.top_words import table
from faultline.course.solution.drivers import Drivers
from faultline.course.solution.host.requests import ReadCounts
from faultline_common.reporting.result import Result
from provision.inventory.schema import Host
from wc.protocol.replies import Words


def top(drivers: Drivers, host: Host, limit: int) -> Result[Counts]:
    """Return a replica's most frequent words, and the state of the job across all replicas."""
    plan = drivers.require_plan()
    job = drivers.read_job()  # first, so that the counts are never older than the state
    reading = job.comparison.readings.get(host.name) if job else None
    words = Words(
        job=plan.name,
        host=host.name,
        words=most_frequent(drivers, host, limit),
        applied=len(reading.holding.live) if reading else 0,
        total=job.total if job else None,
        complete=job is not None and job.complete,
    )
    return Result(with_job_state(words, job), word_lines(host, words["words"]))


def most_frequent(drivers: Drivers, host: Host, limit: int) -> list[tuple[str, int]]:
    """Return a replica's top words, with ties in alphabetical order. A limit of 0 returns all."""
    counts = drivers.ask(host, ReadCounts())
    ranking = sorted(counts, key=lambda word: (-counts[word], word))
    return [(word, counts[word]) for word in ranking[: limit or None]]


def word_lines(host: Host, words: list[tuple[str, int]]) -> list[object]:
    """Format a replica's top words as a table with a heading."""
    return [f"The most frequent words on {host.name}:", *table(words)]
