"""List any number of a job's words without holding the whole list in memory."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from wc.backends.redis.result_store import ResultStore
from wc.cli.top import has_top, with_state
from wc.core.records import TopWords
from wc.core.word_groups import Group, grouped
from wc.jobs.spec import JobSpec
from wc.replication.merged_view import UnreadableCounts, View

#: The number of words to read from the sorted set at a time.
PAGE_WORDS = 20_000


def top_groups(
    store: ResultStore, spec: JobSpec, limit: int
) -> tuple[TopWords, int, Iterable[Group]]:
    """Like `top`, but return the job's state, the number of words and the words separately.

    Raises UnreadableCounts if some counts are lost, or if a finished result changes midway.
    """
    reading = store.read(spec.origins)
    status, extent = reading.status, reading.extent
    groups: Iterable[Group]
    if (
        has_top(reading, spec, limit)
        and extent
        and (0 < limit <= PAGE_WORDS or not spec.has_deltas)
    ):
        rows = min(limit or extent.words, extent.words)
        groups = _pages(store, spec, rows, status.digest)
    elif spec.has_deltas:  # adding up is faster than reading a large sorted set
        view = View(spec.origins)
        status = view.read(store)
        rows = min(limit or len(view.tally), len(view.tally))
        groups = view.tally.groups(rows)
    else:  # workers are still changing the sorted set, so pages could repeat or skip words
        reading = store.read(spec.origins, top=limit)
        status, rows = reading.status, len(reading.published)
        groups = grouped(reading.published.items())
    return {**with_state([], spec, status), "digest": status.digest}, rows, groups


def _pages(store: ResultStore, spec: JobSpec, rows: int, digest: str) -> Iterator[Group]:
    for skip in range(0, rows, PAGE_WORDS):
        yield from grouped(store.published_top(min(skip + PAGE_WORDS, rows), skip))
    if store.status(spec.origins).digest != digest:
        raise UnreadableCounts(f"Job {spec.name} changed while it was being read. Try again.")
