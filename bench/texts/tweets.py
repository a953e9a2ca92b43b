"""Generate CSV files that resemble the course's data, which is tweets to and from customer support.

Each tweet is a run of English words from the source text. Mentions, links, hashtags and typos make
the vocabulary grow with the size of the file. Commas, quotes and line breaks exercise the parser,
and double spaces produce the empty word. The same tweets are also available as JSON Lines.
"""

from __future__ import annotations

import csv
import io
import itertools
import json
import random
import re
import time
from collections.abc import Iterator
from pathlib import Path
from string import ascii_letters, ascii_lowercase, digits

HEADER = b"tweet_id,author_id,inbound,created_at,text,response_tweet_id,in_response_to_tweet_id\n"
FIELDS = HEADER.decode().strip().split(",")
#: Matches an ordinary word, as opposed to markup or code.
WORD = re.compile(rb"(?<= )[A-Za-z][a-z']{0,11}[.,!?]?(?=\s)")
#: The maximum amount of source text to take words from.
SOURCE_BYTES = 100_000_000
EMOJI = [*map(chr, range(0x1F600, 0x1F640)), "\u2764\ufe0f", "\U0001f44d\U0001f3fd", "\u2026"]
COMPANIES = 100
#: The time of the first tweet (1 October 2017), in seconds since the epoch.
START = 1_506_816_000


def tweet_files(
    source: Path, files: int, size: int, seed: int, *, as_json: bool = False
) -> Iterator[bytes]:
    """Yield the contents of CSV or JSON Lines files that have about ``size`` bytes each.

    The records depend only on the total size, so one large file has the same words as many small
    ones.
    """
    with source.open("rb") as file:
        text = file.read(min(SOURCE_BYTES, max(files * size, 1_000_000)))
    records = _records(b" ".join(WORD.findall(text)).decode().split(" "), random.Random(seed))
    lines = map(_json_line if as_json else _csv_line, records)
    written = 0
    for number in range(1, files + 1):
        parts = [] if as_json else [HEADER]
        while written < number * size:
            parts.append(next(lines))
            written += len(parts[-1])
        yield b"".join(parts)


def _csv_line(record: tuple[object, ...]) -> bytes:
    line = io.StringIO()
    csv.writer(line, lineterminator="\n").writerow(record)
    return line.getvalue().encode()


def _json_line(record: tuple[object, ...]) -> bytes:
    """Encode a record with Python's defaults, which escape every character that is not ASCII."""
    return json.dumps(dict(zip(FIELDS, record, strict=True))).encode() + b"\n"


def _records(words: list[str], rng: random.Random) -> Iterator[tuple[object, ...]]:
    companies = [f"{rng.choice(words).strip('.,!?').title()}Help" for _ in range(COMPANIES)]
    for number in itertools.count(1):
        inbound = rng.random() < 0.55
        customer = str(115_000 + number // 4 + rng.randrange(8))
        company = companies[int(COMPANIES * rng.random() ** 3)]
        author, recipient = (customer, company) if inbound else (company, customer)
        created = time.strftime("%a %b %d %H:%M:%S +0000 %Y", time.gmtime(START + 2 * number))
        text = f"@{recipient} {_text(words, rng)}"
        replies = ",".join(str(number + n + 1) for n in range(rng.choice((0, 0, 1, 1, 1, 1, 2))))
        parent = number - 1 if rng.random() < 0.7 else None
        yield number, author, inbound, created, text, replies, parent


def _text(words: list[str], rng: random.Random) -> str:
    start = rng.randrange(len(words))
    tweet = words[start : start + rng.randrange(3, 33)]
    index, change = rng.randrange(len(tweet)), rng.random()
    word = tweet[index]
    if change < 0.15:
        position = rng.randrange(len(word))
        word = word[:position] + rng.choice(ascii_lowercase) + word[position + 1 :]
    elif change < 0.21:
        word = f"#{word}"
    elif change < 0.25:
        word = f'"{word}"'
    elif change < 0.32:
        word = f"{word}\n{tweet[0]}"
    elif change < 0.40:
        word += " "
    elif change < 0.50:
        word += "\u2019s"
    tweet[index] = word
    if rng.random() < 0.1:
        tweet[-1] += rng.choice(("", " ", " ")) + rng.choice(EMOJI) * rng.randint(1, 3)
    if rng.random() < 0.18:
        tweet.append(f"https://t.co/{''.join(rng.choices(ascii_letters + digits, k=10))}")
    return " ".join(tweet)
