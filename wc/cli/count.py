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
    # Words are stored in NFC form, but a terminal may send accents as combining characters.
    counted_as = {word: compose(word, spec.rules) for word in words}
    reading = store.read(spec.origins, list(counted_as.values()))
    status = reading.status
    is_published = status.published == status.digest or not spec.has_deltas
    counts = reading.published if is_published else {}
    # Older versions do not store an extent.
    has_all = not spec.publish if reading.extent is None else reading.extent.complete
    rest = [word for word in counted_as.values() if word not in counts]
    if rest and not (is_published and has_all):
        view = View(spec.origins) if len(rest) > SEARCHED_WORDS else WordsView(spec.origins, rest)
        status = view.read(store)
        if counts and status.digest != reading.status.digest:
            return count(store, spec, words)  # the published totals have just become outdated
        counts |= {word: view.tally.get(word) for word in rest}
    found = [(word, counts.get(form, 0)) for word, form in counted_as.items()]
    return {**with_state(found, spec, status), "tokenizer": spec.tokenizer}
