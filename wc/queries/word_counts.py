"""Read a job's most frequent words, or the counts of specific words, from one replica."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Generic, NamedTuple, TypeVar

from wc.backends.redis.result_store import ReplicaReading, ResultStore
from wc.counts.tally import Tally
from wc.crdt.merged_view import UnreadableCounts, View, WordsView
from wc.crdt.status import ReplicaJobStatus
from wc.jobs.spec import JobSpec
from wc.protocol.replies import TopWords, Words
from wc.protocol.word_groups import Group, grouped, tsv_rows
from wc.text.tokenizers import compose

T_co = TypeVar("T_co", covariant=True)

#: The number of words to read from the sorted set at a time.
PAGE_WORDS = 20_000
#: Above this many words, adding up all counts is faster than searching for each word.
SEARCHED_WORDS = 200


class LongList(NamedTuple, Generic[T_co]):
    """A job's most frequent words, in a form that need not be held in memory all at once."""

    #: The state of the job. Its list of words is empty.
    state: TopWords
    #: The number of words.
    rows: int
    words: T_co


def top(store: ResultStore, spec: JobSpec, limit: int) -> TopWords:
    """Return the ``limit`` most frequent words, or all words if ``limit`` is 0.

    Words are sorted by count and then by word, both descending. The published totals are used if
    they are up to date and contain enough words, or if the job does not store per-split counts.
    Otherwise (for example, while the job is running), the per-split counts are added up.
    """
    reading = store.read(spec.origins, top=limit)
    if _has_top(reading, spec, limit) or not spec.has_deltas:
        return _top_words(list(reading.published.items()), spec, reading.status)

    view = View(spec.origins)
    status = view.read(store)
    return _top_words(view.tally.top(limit), spec, status)


def top_groups(store: ResultStore, spec: JobSpec, limit: int) -> LongList[Iterable[Group]]:
    """Like `top`, but return the words in groups, which avoids holding a long list in memory.

    Raises UnreadableCounts if some counts are lost, or if a finished result changes midway.
    """
    state, rows, words = _long_list(store, spec, limit)
    if isinstance(words, Iterator):
        return LongList(state, rows, words)
    return LongList(state, rows, words.groups(rows))


def top_tsv(store: ResultStore, spec: JobSpec, limit: int) -> LongList[Iterator[bytes]]:
    """Like `top_groups`, but return the words as chunks of TSV."""
    state, rows, words = _long_list(store, spec, limit)
    if isinstance(words, Iterator):
        return LongList(state, rows, (tsv_rows(*group).encode() for group in words))
    return LongList(state, rows, iter(words.tsv(rows)))


def _long_list(store: ResultStore, spec: JobSpec, limit: int) -> LongList[Iterator[Group] | Tally]:
    """Return the ``limit`` most frequent words, or all words if ``limit`` is 0.

    Published totals come as an iterator of groups. Added-up per-split counts come as a Tally.
    """
    reading = store.read(spec.origins)
    extent = reading.extent
    if extent and _should_read_pages(reading, spec, limit):
        rows = _limited(extent.words, limit)
        pages = _pages(store, spec, rows, reading.status.digest)
        return LongList(_job_state(spec, reading.status), rows, pages)

    if spec.has_deltas:
        return _added_up(store, spec, limit)
    return _read_at_once(store, spec, limit)


def _should_read_pages(reading: ReplicaReading, spec: JobSpec, limit: int) -> bool:
    """Return True if the best way to get the top words is to page through the published totals."""
    fits_on_one_page = 0 < limit <= PAGE_WORDS
    if spec.has_deltas and not fits_on_one_page:
        return False  # adding up the per-split counts is faster than reading a large sorted set
    return _has_top(reading, spec, limit)


def _added_up(store: ResultStore, spec: JobSpec, limit: int) -> LongList[Tally]:
    """Add up the per-split counts. The tally has all words, regardless of ``limit``."""
    view = View(spec.origins)
    status = view.read(store)
    rows = _limited(len(view.tally), limit)
    return LongList(_job_state(spec, status), rows, view.tally)


def _read_at_once(store: ResultStore, spec: JobSpec, limit: int) -> LongList[Iterator[Group]]:
    """Read a sorted set that workers are still changing, whose pages could repeat or skip words."""
    reading = store.read(spec.origins, top=limit)
    groups = grouped(reading.published.items())
    return LongList(_job_state(spec, reading.status), len(reading.published), groups)


def _job_state(spec: JobSpec, status: ReplicaJobStatus) -> TopWords:
    return _top_words([], spec, status)


def _limited(words: int, limit: int) -> int:
    return min(words, limit) if limit else words


def _pages(store: ResultStore, spec: JobSpec, rows: int, digest: str) -> Iterator[Group]:
    """Read the top ``rows`` published words, and then check that the job still has ``digest``."""
    for start in range(0, rows, PAGE_WORDS):
        end = min(start + PAGE_WORDS, rows)
        yield from grouped(store.published_top(end, skip=start))

    if store.status(spec.origins).digest != digest:
        raise UnreadableCounts(f"Job {spec.name} changed while it was being read. Try again.")


def count(store: ResultStore, spec: JobSpec, words: Sequence[str]) -> Words:
    """Return the count of each word in ``words``, or 0 if the word does not occur."""
    # If a job keeps accents apart, it may have a word in either form.
    forms = {word: (spec.stored_form(word), compose(word)) for word in words}
    counts, status = _look_up(store, spec, sorted(set().union(*forms.values())))

    pairs = [
        (word, counts.get(stored) or counts.get(composed, 0))
        for word, (stored, composed) in forms.items()
    ]
    return {**_with_state(pairs, spec, status), "tokenizer": spec.tokenizer}


def _look_up(
    store: ResultStore, spec: JobSpec, words: list[str]
) -> tuple[dict[str, int], ReplicaJobStatus]:
    """Return the counts of some words, and the status of the job at the time of those counts.

    Each count comes from the published totals if possible, or else from the per-split counts.
    """
    reading = store.read(spec.origins, words)
    published: dict[str, int] = {}
    if _can_use_published_totals(reading.status, spec):
        published = reading.published
        if reading.lists_all(spec.publish):
            return published, reading.status

    # A job may publish only its most frequent words.
    remaining_words = [word for word in words if word not in published]
    if not remaining_words:
        return published, reading.status

    view = _view_of(remaining_words, spec)
    status = view.read(store)
    has_job_changed = status.digest != reading.status.digest
    if published and has_job_changed:  # start over, rather than mix counts from two moments
        return _look_up(store, spec, words)

    added_up = {word: view.tally.get(word) for word in remaining_words}
    return published | added_up, status


def _can_use_published_totals(status: ReplicaJobStatus, spec: JobSpec) -> bool:
    """Return True if the published totals are up to date, or are the only counts that exist."""
    is_up_to_date = status.published == status.digest
    return is_up_to_date or not spec.has_deltas


def _view_of(words: list[str], spec: JobSpec) -> View | WordsView:
    """Return the view that adds up the counts of these words the fastest."""
    if len(words) > SEARCHED_WORDS:
        return View(spec.origins)
    return WordsView(spec.origins, words)


def _top_words(words: list[tuple[str, int]], spec: JobSpec, status: ReplicaJobStatus) -> TopWords:
    return {**_with_state(words, spec, status), "digest": status.digest}


def _with_state(words: list[tuple[str, int]], spec: JobSpec, status: ReplicaJobStatus) -> Words:
    """Return a reply with these words, which also says how much of the job they cover."""
    origins = status.origins.values()
    has_failed_splits = any(origin.dead for origin in origins)
    known_totals = [origin.live_total for origin in origins if origin.live_total is not None]
    return {
        "job": spec.name,
        "complete": status.settled and not has_failed_splits,
        "applied": sum(origin.live_applied for origin in origins),
        "total": sum(known_totals) if len(known_totals) == len(origins) else None,
        "words": words,
    }


def _has_top(reading: ReplicaReading, spec: JobSpec, limit: int) -> bool:
    """Return True if the top ``limit`` words (0 for all) are published and up to date."""
    status = reading.status
    return status.published == status.digest and reading.lists_top(limit, spec.publish)
