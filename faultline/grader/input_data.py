"""The input files for grading, and their expected counts.

By default, the files are generated, and are the same every time. They imitate the "Customer Support
on Twitter" data set used in the course. They include mixed case, punctuation, usernames, links,
emoji and accents, as well as unusual whitespace that trips up careless tokenizers.
"""

from __future__ import annotations

import csv
import hashlib
import os
import random
import shutil
from datetime import UTC, datetime, timedelta
from functools import cached_property
from itertools import accumulate, product
from pathlib import Path
from runpy import run_path

from faultline.grader.miscounts import Expected, list_files, markers
from faultline.grader.sandbox.sandbox_messages import MIN_FILES
from provision.build.cache import DATA
from provision.reporting.exit_codes import UsageError
from wc.core.files.user_paths import FILE, escape, is_literal, patterns, unescape

#: The serial word count that produces the expected results.
SERIAL = run_path(str(DATA / "labs/serial.py"))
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


class Data:
    """The input files and their expected counts.

    ``folder`` is mounted in the sandbox, ``pattern`` is a glob relative to it, and ``digest`` is a
    hash of the files.
    """

    def __init__(self, pattern: str, copies: Path | None = None) -> None:
        """Compute the expected counts. Raises UsageError if no files match.

        Submissions only understand simple globs. If the pattern uses syntax such as `{a,b}`, the
        matching files are first copied into the ``copies`` directory.
        """
        try:
            globs = patterns([pattern.removeprefix(FILE)])
        except ValueError as error:
            raise UsageError(f"--data: {error}") from None
        paths = [path for glob in globs for path in _files(glob)]
        if copies and len(globs) > 1:
            globs = [_copy(paths, copies)]
            paths = _files(globs[0])
        parts = Path(globs[0]).parts
        fixed = next((n for n, part in enumerate(parts) if not is_literal(part)), len(parts) - 1)
        self.folder = Path(*map(unescape, parts[:fixed]))
        self.pattern = "/".join(parts[fixed:])
        self.expected: Expected = {
            str(path.relative_to(self.folder)): SERIAL["count"](str(path)) for path in paths
        }
        total = hashlib.sha256()
        for name in self.expected:
            total.update(os.fsencode(name))
            with (self.folder / name).open("rb") as file:
                total.update(hashlib.file_digest(file, "sha256").digest())
        self.digest = total.hexdigest()

    @cached_property
    def markers(self) -> dict[str, tuple[str, int]]:
        """The word that identifies each file in lab 5, and its count.

        Raises UsageError if the files are unsuitable for that lab.
        """
        remedy = "Leave out --data to use generated files."
        if len(self.expected) < MIN_FILES:
            raise UsageError(
                f"Lab 5 needs at least {MIN_FILES} input files, got {len(self.expected)}. {remedy}"
            )
        found = markers(self.expected)
        if others := [name for name in self.expected if name not in found]:
            raise UsageError(
                "In lab 5, the grader recognizes each file by a word that occurs in no other file, "
                f"but there is no such word in {list_files(others)}. {remedy}"
            )
        return found


def _files(glob: str) -> list[Path]:
    """Expand a glob the way a submission would. Raises UsageError if no files match."""
    if not (paths := SERIAL["files"]([glob])):
        raise UsageError(f"No files match --data {glob}.")
    return [Path(path) for path in paths]


def _copy(paths: list[Path], folder: Path) -> str:
    """Copy files to a new world-readable directory and return a glob for the copies."""
    folder.mkdir()
    folder.chmod(0o755)
    for number, path in enumerate(dict.fromkeys(paths), 1):
        shutil.copyfile(path, folder / f"{number}-{path.name}").chmod(0o644)
    return f"{escape(str(folder))}/*"


def _vocabulary() -> list[str]:
    """Return the vocabulary in descending order of frequency."""
    rare = map("".join, product(("pre", "con", "un", "dis", "re"), "bdfglmnprst", "aeiou", "kmnst"))
    return [
        *FREQUENT,
        *(word.capitalize() if at % 4 == 0 else word for at, word in enumerate(rare)),
    ]


def make_data(folder: Path, tweets: int = TWEETS) -> str:
    """Write a fixed set of world-readable CSV files with tweets, and return a glob for them."""
    rng = random.Random(1)  # noqa: S311
    words = _vocabulary()
    weights = list(accumulate(1 / (place + 5) for place in range(len(words))))
    time = datetime(2017, 10, 31, tzinfo=UTC)
    folder.mkdir(exist_ok=True)
    for number in range(FILES):
        with (folder / f"{number:03}.csv").open("w", newline="", encoding="utf-8") as file:
            rows = csv.writer(file, lineterminator="\n")
            rows.writerow(COLUMNS)
            for tweet in range(number * tweets, (number + 1) * tweets):
                asks = tweet % 2 == 0
                parts = [
                    f"@{rng.choice(COMPANIES)}",
                    *rng.choices(words, cum_weights=weights, k=LENGTH),
                ]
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
                created = time + timedelta(seconds=tweet)
                rows.writerow(
                    (
                        tweet,
                        115712 + tweet if asks else rng.choice(COMPANIES),
                        asks,
                        f"{created:%a %b %d %H:%M:%S %z %Y}",
                        text,
                        tweet + 1 if asks else "",
                        "" if asks else tweet - 1,
                    )
                )
    for path in (folder, *folder.iterdir()):
        path.chmod(0o755)
    return str(folder / "*.csv")
