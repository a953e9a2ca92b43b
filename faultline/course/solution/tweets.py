"""Generate input files for solutions. The same arguments always give the same files.

They imitate the "Customer Support on Twitter" data set used in the course. They include mixed case,
punctuation, usernames, links, emoji and accents, as well as unusual whitespace that trips up
careless tokenizers.
"""

from __future__ import annotations

import csv
import random
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from itertools import accumulate, product
from pathlib import Path
from typing import NamedTuple

DEFAULT_FILES = 150
DEFAULT_TWEETS_PER_FILE = 300
WORDS_PER_TWEET = 10
#: File names are padded with zeros to at least this many digits.
MIN_NAME_DIGITS = 3

FIRST_TWEET_TIME = datetime(2017, 10, 31, tzinfo=UTC)
FIRST_CUSTOMER_ID = 115712
COMPANIES = ("AppleSupport", "AmazonHelp", "Delta", "SpotifyCares", "Uber_Support")
FREQUENT_WORDS = (
    "the", "to", "I", "you", "my", "for", "a", "and", "it", "is", "on", "in", "of", "your", "😡",
    "&amp;", "we", "this", "that", "can", "have", "me", "with", "please", "help", "Please",
    "not", "The", "but", "phone", ",", '"update"', "DM", "us", "why", "@115712", "2017",
    "don't", "I'm", "it's", "app,", "now.", "NOW!!!", "iOS", "11.1", "café", "señor", "für",
    "你好", "très", "naïve", "£3.50", "10,000", "50%", "thanks!", "Thanks", "THANKS", "-JK",
    "^AB", "🙏🏽", "❤️", "#fail", ":)", "(again)", "and/or", "e-mail", "...", "null",
)  # fmt: skip
#: Separators that some tweets use in place of a single space.
GAPS = ("  ", "   ", "\n", "\n\n", " \n", "\t", "\u00a0")
#: A word's frequency is inversely proportional to its rank plus this offset (Zipf-Mandelbrot law).
RANK_OFFSET = 5


class _Tweet(NamedTuple):
    """A row of the data set. The fields are its columns."""

    tweet_id: int
    author_id: int | str
    inbound: bool
    created_at: str
    text: str
    response_tweet_id: int | None = None
    in_response_to_tweet_id: int | None = None


class _TweetGenerator:
    """Generates the data set's tweets. Each one depends on all that were generated before it."""

    def __init__(self) -> None:
        self._random = random.Random(1)  # noqa: S311
        self._next_id = 0
        self._words = _vocabulary()
        weights = (1 / (rank + RANK_OFFSET) for rank in range(len(self._words)))
        self._cumulative_weights = list(accumulate(weights))

    def next_tweet(self) -> _Tweet:
        tweet_id = self._next_id
        self._next_id += 1

        text = self._text(tweet_id)
        sent_at = FIRST_TWEET_TIME + timedelta(seconds=tweet_id)
        created_at = f"{sent_at:%a %b %d %H:%M:%S %z %Y}"

        # A customer asks, and a company answers in the next tweet.
        is_inbound = tweet_id % 2 == 0
        if is_inbound:
            customer = FIRST_CUSTOMER_ID + tweet_id
            return _Tweet(
                tweet_id, customer, is_inbound, created_at, text, response_tweet_id=tweet_id + 1
            )

        company = self._random.choice(COMPANIES)
        return _Tweet(
            tweet_id, company, is_inbound, created_at, text, in_response_to_tweet_id=tweet_id - 1
        )

    def _text(self, tweet_id: int) -> str:
        """Return a tweet's text. Its ID decides whether it has a link or unusual whitespace."""
        words = [f"@{self._random.choice(COMPANIES)}"]
        words += self._random.choices(
            self._words, cum_weights=self._cumulative_weights, k=WORDS_PER_TWEET
        )
        if tweet_id % 3 == 0:
            position = self._random.randrange(WORDS_PER_TWEET)
            gap = self._random.choice(GAPS)
            next_word = words.pop(position + 1)
            words[position] += gap + next_word

        text = " ".join(words)
        if tweet_id % 5 == 0:  # the unique links also make the files distinguishable
            return f"{text} https://t.co/{tweet_id:x}"
        if tweet_id % 50 == 1:
            return ""
        if tweet_id % 50 == 2:
            return f"{text} "
        return text


def _vocabulary() -> list[str]:
    """Return the vocabulary in descending order of frequency."""
    prefixes = ("pre", "con", "un", "dis", "re")
    syllables = product(prefixes, "bdfglmnprst", "aeiou", "kmnst")

    words = list(FREQUENT_WORDS)
    for number, parts in enumerate(syllables):
        rare_word = "".join(parts)
        words.append(rare_word.capitalize() if number % 4 == 0 else rare_word)
    return words


def make_data(folder: Path, tweets: int | Sequence[int] = DEFAULT_TWEETS_PER_FILE) -> str:
    """Write world-readable CSV files with tweets, and return a glob for them.

    ``tweets`` is the number of tweets in each of DEFAULT_FILES files, or a list with one number per
    file.
    """
    tweets_by_file = [tweets] * DEFAULT_FILES if isinstance(tweets, int) else tweets
    digits = max(MIN_NAME_DIGITS, len(str(len(tweets_by_file))))
    generator = _TweetGenerator()

    folder.mkdir(exist_ok=True)
    for number, tweet_count in enumerate(tweets_by_file):
        path = folder / f"{number:0{digits}}.csv"
        with path.open("w", newline="", encoding="utf-8") as file:
            writer = csv.writer(file, lineterminator="\n")
            writer.writerow(_Tweet._fields)
            writer.writerows(generator.next_tweet() for _ in range(tweet_count))

    for path in (folder, *folder.iterdir()):
        path.chmod(0o755)
    return str(folder / "*.csv")
