"""Read a job's most frequent words, or the counts of specific words, from one replica."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from wc.backends.redis.result_store import ReplicaReading, ResultStore
from wc.counts.tally import Tally
from wc.crdt.merged_view import UnreadableCounts, View, WordsView
from wc.crdt.status import JobStatus
from wc.jobs.spec import JobSpec
from wc.protocol.replies import TopWords, Words
from wc.protocol.word_groups import Group, grouped, tsv_rows
from wc.text.tokenizers import compose

#: The number of words to read from the sorted set at a time.
PAGE_WORDS = 20_000
#: Above this many words, adding up all counts is faster than searching for each word.
SEARCHED_WORDS = 200


def top(store: ResultStore, spec: JobSpec, limit: int) -> TopWords:
    """Return the ``limit`` most frequent words, or all words if ``limit`` is 0.

    Words are sorted by count and then by word, both descending. The published totals are used if
    they are up to date and contain enough words, or if the job does not store per-split counts.
    Otherwise (for example, while the job is running), the per-split counts are added up.
    """
    reading = store.read(spec.origins, top=limit)
    if _has_top(reading, spec, limit) or not spec.has_deltas:
        status, words = reading.status, list(reading.published.items())
    else:
        view = View(spec.origins)
        status, words = view.read(store), view.tally.top(limit)
    return {**_with_state(words, spec, status), "digest": status.digest}


def top_groups(
    store: ResultStore, spec: JobSpec, limit: int
) -> tuple[TopWords, int, Iterable[Group]]:
    """Like `top`, but return the job's state, the number of words and the words separately.

    This avoids holding a long list in memory.
    Raises UnreadableCounts if some counts are lost, or if a finished result changes midway.
    """
    state, rows, words = _long_list(store, spec, limit)
    return state, rows, words if isinstance(words, Iterator) else words.groups(rows)


def top_tsv(store: ResultStore, spec: JobSpec, limit: int) -> tuple[TopWords, int, Iterator[bytes]]:
    """Like `top_groups`, but return the words as chunks of TSV."""
    state, rows, words = _long_list(store, spec, limit)
    if isinstance(words, Iterator):
        return state, rows, (tsv_rows(*group).encode() for group in words)
    return state, rows, iter(words.tsv(rows))


def _long_list(
    store: ResultStore, spec: JobSpec, limit: int
) -> tuple[TopWords, int, Iterator[Group] | Tally]:
    """Like `top_groups`, but if the counts had to be added up, return the tally of all words."""
    reading = store.read(spec.origins)
    status, extent = reading.status, reading.extent
    words: Iterator[Group] | Tally
    prefers_pages = 0 < limit <= PAGE_WORDS or not spec.has_deltas
    if prefers_pages and extent and _has_top(reading, spec, limit):
        rows = min(limit or extent.words, extent.words)
        words = _pages(store, spec, rows, status.digest)
    elif spec.has_deltas:  # adding up is faster than reading a large sorted set
        view = View(spec.origins)
        status = view.read(store)
        rows = min(limit or len(view.tally), len(view.tally))
        words = view.tally
    else:  # workers are still changing the sorted set, so pages could repeat or skip words
        reading = store.read(spec.origins, top=limit)
        status, rows = reading.status, len(reading.published)
        words = grouped(reading.published.items())
    return {**_with_state([], spec, status), "digest": status.digest}, rows, words


def _pages(store: ResultStore, spec: JobSpec, rows: int, digest: str) -> Iterator[Group]:
    for skip in range(0, rows, PAGE_WORDS):
        yield from grouped(store.published_top(min(skip + PAGE_WORDS, rows), skip))
    if store.status(spec.origins).digest != digest:
        raise UnreadableCounts(f"Job {spec.name} changed while it was being read. Try again.")


def count(store: ResultStore, spec: JobSpec, words: Sequence[str]) -> Words:
    """Return the count of each word in ``words``, or 0 if the word does not occur.

    The published totals are used if they are up to date, or if the job does not store per-split
    counts. These totals may cover only the most frequent words. Any remaining words are looked up
    in the per-split counts.
    """
    # Words are stored in NFC form, but a terminal may send accents as combining characters.
    counted_as = {word: compose(word, spec.rules) for word in words}
    reading = store.read(spec.origins, list(counted_as.values()))
    status = reading.status
    is_published = status.published == status.digest or not spec.has_deltas
    counts = reading.published if is_published else {}
    has_all = reading.lists_top(0, spec.publish)
    rest = [word for word in counted_as.values() if word not in counts]
    if rest and not (is_published and has_all):
        view = View(spec.origins) if len(rest) > SEARCHED_WORDS else WordsView(spec.origins, rest)
        status = view.read(store)
        if counts and status.digest != reading.status.digest:
            return count(store, spec, words)  # the published totals have just become outdated
        counts |= {word: view.tally.get(word) for word in rest}
    found = [(word, counts.get(form, 0)) for word, form in counted_as.items()]
    return {**_with_state(found, spec, status), "tokenizer": spec.tokenizer}


def _with_state(words: list[tuple[str, int]], spec: JobSpec, status: JobStatus) -> Words:
    totals = [origin.live_total for origin in status.origins.values()]
    return {
        "job": spec.name,
        "complete": status.settled and not any(o.dead for o in status.origins.values()),
        "applied": sum(origin.live_applied for origin in status.origins.values()),
        "total": None if None in totals else sum(total or 0 for total in totals),
        "words": words,
    }


def _has_top(reading: ReplicaReading, spec: JobSpec, limit: int) -> bool:
    """Return True if the top ``limit`` words (0 for all) are published and up to date."""
    status = reading.status
    return status.published == status.digest and reading.lists_top(limit, spec.publish)
