"""Look up the counts of specific words on one replica."""

from __future__ import annotations

from collections.abc import Sequence

from wc.backends.redis.result_store import ResultStore
from wc.cli.top import with_state
from wc.core.records import Words
from wc.jobs.spec import JobSpec
from wc.replication.merged_view import View, WordsView
from wc.text.tokenizers import compose

#: Above this many words, adding up all counts is faster than searching for each word.
SEARCHED_WORDS = 200


def count(store: ResultStore, spec: JobSpec, words: Sequence[str]) -> Words:
    """Return the count of each word in ``words``, or 0 if the word does not occur.

    The published totals are used if they are up to date, or if the job does not store per-split
    counts. These totals may cover only the most frequent words. Any remaining words are looked up
    in the per-split counts.
    """
    status = store.status(spec.origins)
    # Words are stored in NFC form, but a terminal may send accents as combining characters.
    counted_as = {word: compose(word, spec.rules) for word in words}
    counts: dict[str, int | None] = dict.fromkeys(counted_as.values())
    if status.published == status.digest or not spec.has_deltas:
        extent, published = store.published_counts(list(counts))
        # Older versions do not store an extent.
        complete = not spec.publish if extent is None else extent.complete
        counts = {
            word: 0 if number is None and complete else number
            for word, number in zip(counts, published, strict=True)
        }
    if rest := [word for word, number in counts.items() if number is None]:
        view = View(spec.origins) if len(rest) > SEARCHED_WORDS else WordsView(spec.origins, rest)
        view.refresh(store)
        counts |= {word: view.tally.get(word) for word in rest}
    found = [(word, counts[form] or 0) for word, form in counted_as.items()]
    return {**with_state(found, spec, status), "tokenizer": spec.tokenizer}
