"""Allowed values of the job commands' options."""

from __future__ import annotations

from provision.inventory.units import count, duration, one_of, size

TOKENIZER = one_of("whitespace", "letters", "tweets-csv")
ENCODING_ERRORS = one_of("strict", "replace")
COMMIT = one_of("delta", "fcall", "pipeline", "per-word")
REPAIR = one_of("auto", "manual")
SPLIT_SIZE = size().or_word("auto", "auto")
#: Default maximum of published words.
FIRST_WORDS = 100_000
#: Number of the most frequent words that are published; 0 means all.
PUBLISH = count(1).or_word("all", 0).or_word("auto", FIRST_WORDS)
#: Number of rows to show.
ROWS = count()
#: Stands for all words: more than there can be.
EVERY_WORD = 1 << 62
#: Number of words that `start-job` shows at the end.
WORDS = count().or_word("all", EVERY_WORD)
#: Age of a job in seconds.
AGE = duration(0)
#: Seconds between two updates of `status --watch`.
EVERY = duration(0.01, 86400)
