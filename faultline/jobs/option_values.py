"""Allowed values for job command options."""

from __future__ import annotations

from provision.inventory.units import count, duration, one_of, size

TOKENIZER = one_of("whitespace", "letters", "tweets-csv")
ENCODING_ERRORS = one_of("strict", "replace")
COMMIT = one_of("delta", "fcall", "pipeline", "per-word")
REPAIR = one_of("auto", "manual")
SPLIT_SIZE = size().or_word("auto", "auto")
#: The default limit on the number of published words.
DEFAULT_PUBLISHED_WORDS = 100_000
#: How many of the most frequent words to publish, or 0 for all.
PUBLISH = count(1).or_word("all", 0).or_word("auto", DEFAULT_PUBLISHED_WORDS)
#: Number of rows to show.
ROWS = count()
#: A limit so large that it includes every word.
ALL_WORDS = 1 << 62
#: Number of words that `start-job` shows at the end.
WORDS = count().or_word("all", ALL_WORDS)
#: Age of a job in seconds.
AGE = duration(0)
#: The refresh interval for `status --watch`, in seconds.
EVERY = duration(0.01, 86400)
