"""List any number of a job's words without holding the whole list in memory."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from wc.backends.redis.result_store import ResultStore
from wc.cli.top import has_top, with_state
from wc.core.records import TopWords
from wc.core.word_groups import Group, grouped
from wc.jobs.spec import JobSpec
from wc.replication.merged_view import View

#: The number of words to read from the sorted set at a time.
PAGE_WORDS = 20_000


class UnreadableCounts(Exception):
    """The replica cannot provide a consistent list of words."""


def top_groups(
    store: ResultStore, spec: JobSpec, limit: int
) -> tuple[TopWords, int, Iterable[Group]]:
    """Like `top`, but return the job's state, the number of words and the words separately.

    Raises UnreadableCounts if some counts are lost, or if a finished result changes midway.
    """
    status, extent = store.status(spec.origins), store.extent()
    is_published = status.published == status.digest and has_top(store, spec, limit)
    groups: Iterable[Group]
    if is_published and extent and (0 < limit <= PAGE_WORDS or not spec.has_deltas):
        rows = min(limit or extent.words, extent.words)
        groups = _pages(store, spec, rows, status.digest)
    elif spec.has_deltas:  # adding up is faster than reading a large sorted set
        view = View(spec.origins)
        view.refresh(store)
        if view.incomplete:
            raise UnreadableCounts(
                f"This replica has lost some of the counts of job {spec.name}. Run "
                "`fab read-repair` and try again."
            )
        rows = min(limit or len(view.tally), len(view.tally))
        groups = view.tally.groups(rows)
    else:  # workers are still changing the sorted set, so pages could repeat or skip words
        words = store.published_top(limit)
        rows, groups = len(words), grouped(words)
    # If the replica changed while it was being read, neither digest describes the words.
    digest = status.digest if store.status(spec.origins).digest == status.digest else ""
    return {**with_state([], spec, status), "digest": digest}, rows, groups


def _pages(store: ResultStore, spec: JobSpec, rows: int, digest: str) -> Iterator[Group]:
    for skip in range(0, rows, PAGE_WORDS):
        yield from grouped(store.published_top(min(skip + PAGE_WORDS, rows), skip))
    if store.status(spec.origins).digest != digest:
        raise UnreadableCounts(f"Job {spec.name} changed while it was being read. Try again.")
