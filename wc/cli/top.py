"""Read a job's most frequent words from one replica."""

from __future__ import annotations

from wc.backends.redis.reading import Reading
from wc.backends.redis.result_store import ResultStore
from wc.core.records import TopWords, Words
from wc.crdt.status import JobStatus
from wc.jobs.spec import JobSpec
from wc.replication.merged_view import View


def top(store: ResultStore, spec: JobSpec, limit: int) -> TopWords:
    """Return the ``limit`` most frequent words, or all words if ``limit`` is 0.

    Words are sorted by count and then by word, both descending. The published totals are used if
    they are up to date and contain enough words, or if the job does not store per-split counts.
    Otherwise (for example, while the job is running), the per-split counts are added up.
    """
    reading = store.read(spec.origins, top=limit)
    if has_top(reading, spec, limit) or not spec.has_deltas:
        status, words = reading.status, list(reading.published.items())
    else:
        view = View(spec.origins)
        status, words = view.read(store), view.tally.top(limit)
    return {**with_state(words, spec, status), "digest": status.digest}


def with_state(words: list[tuple[str, int]], spec: JobSpec, status: JobStatus) -> Words:
    totals = [origin.live_total for origin in status.origins.values()]
    return {
        "job": spec.name,
        "complete": status.settled and not any(o.dead for o in status.origins.values()),
        "applied": sum(origin.live_applied for origin in status.origins.values()),
        "total": None if None in totals else sum(total or 0 for total in totals),
        "words": words,
    }


def has_top(reading: Reading, spec: JobSpec, limit: int) -> bool:
    """Return True if the ``limit`` most frequent words are published and up to date.

    A limit of 0 means all words.
    """
    extent = reading.extent
    if reading.status.published != reading.status.digest:
        return False
    if extent is None:  # published by an older version
        return not spec.publish or 0 < limit <= spec.publish
    return extent.complete or 0 < limit <= extent.words
