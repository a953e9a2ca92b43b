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
from itertools import accumulate, pairwise, product
from pathlib import Path

#: The number of files, tweets per file and words per tweet.
FILES, TWEETS, LENGTH = 150, 300, 10
COLUMNS = (
    "tweet_id", "author_id", "inbound", "created_at", "text", "response_tweet_id",
    "in_response_to_tweet_id",
)  # fmt: skip
COMPANIES = ("AppleSupport", "AmazonHelp", "Delta", "SpotifyCares", "Uber_Support")
FREQUENT = (
    "the", "to", "I", "you", "my", "for", "a", "and", "it", "is", "on", "in", "of", "your", "😡",
    "&amp;", "we", "this", "that", "can", "have", "me", "with", "please", "help", "Please",
    "not", "The", "but", "phone", ",", '"update"', "DM", "us", "why", "@115712", "2017",
    "don't", "I'm", "it's", "app,", "now.", "NOW!!!", "iOS", "11.1", "café", "señor", "für",
    "你好", "très", "naïve", "£3.50", "10,000", "50%", "thanks!", "Thanks", "THANKS", "-JK",
    "^AB", "🙏🏽", "❤️", "#fail", ":)", "(again)", "and/or", "e-mail", "...", "null",
)  # fmt: skip
#: Separators that some tweets use in place of a single space.
GAPS = ("  ", "   ", "\n", "\n\n", " \n", "\t", "\u00a0")


def _vocabulary() -> list[str]:
    """Return the vocabulary in descending order of frequency."""
    rare = map("".join, product(("pre", "con", "un", "dis", "re"), "bdfglmnprst", "aeiou", "kmnst"))
    mixed_case = (word.capitalize() if at % 4 == 0 else word for at, word in enumerate(rare))
    return [*FREQUENT, *mixed_case]


def make_data(folder: Path, tweets: int | Sequence[int] = TWEETS) -> str:
    """Write world-readable CSV files with tweets, and return a glob for them.

    ``tweets`` is the number of tweets in each of FILES files, or a list with one number per file.
    """
    sizes = [tweets] * FILES if isinstance(tweets, int) else tweets
    digits = max(3, len(str(len(sizes))))
    rng = random.Random(1)  # noqa: S311
    words = _vocabulary()
    weights = list(accumulate(1 / (place + 5) for place in range(len(words))))
    time = datetime(2017, 10, 31, tzinfo=UTC)
    folder.mkdir(exist_ok=True)
    for number, (first, end) in enumerate(pairwise((0, *accumulate(sizes)))):
        with (folder / f"{number:0{digits}}.csv").open("w", newline="", encoding="utf-8") as file:
            rows = csv.writer(file, lineterminator="\n")
            rows.writerow(COLUMNS)
            for tweet in range(first, end):
                parts = [f"@{rng.choice(COMPANIES)}"]
                parts += rng.choices(words, cum_weights=weights, k=LENGTH)
                if tweet % 3 == 0:
                    at = rng.randrange(LENGTH)
                    parts[at : at + 2] = [rng.choice(GAPS).join(parts[at : at + 2])]
                text = " ".join(parts)
                if tweet % 5 == 0:  # the unique links also make the files distinguishable
                    text += f" https://t.co/{tweet:x}"
                elif tweet % 50 == 1:
                    text = ""
                elif tweet % 50 == 2:
                    text += " "
                created = f"{time + timedelta(seconds=tweet):%a %b %d %H:%M:%S %z %Y}"
                if tweet % 2 == 0:  # a customer asks, and a company answers in the next tweet
                    rows.writerow((tweet, 115712 + tweet, True, created, text, tweet + 1, ""))
                else:
                    company = rng.choice(COMPANIES)
                    rows.writerow((tweet, company, False, created, text, "", tweet - 1))
    for path in (folder, *folder.iterdir()):
        path.chmod(0o755)
    return str(folder / "*.csv")
