"""The examination of a CSV file of tweets, before a job with it exists.

It finds what would fail or mislead while counting: no column `text`, records with too many fields,
and what spreadsheets leave below a table.
"""

from __future__ import annotations

import re

from wc.text.csv_header import COLUMN, BadRecord, Header, find_header, names_in
from wc.text.tweets_csv import Tweets


def refusal(begin: bytes, end: bytes | None) -> str:
    """Return why a file cannot be counted as tweets, and what to do; "" if nothing shows it.

    ``begin``, ``end``: its first and last bytes; without ``end``, ``begin`` is the whole file.
    """
    text = begin.decode(errors="ignore").removeprefix("\ufeff")
    tweets = Tweets()
    try:
        tweets.feed(text)
        if end is None:
            tweets.finish()
            text += "\n"
        header = find_header(text)
    except BadRecord as error:
        return f"cannot be read as tweets: {error}"
    return _doubt(header, text, begin if end is None else end) if header else ""


def _doubt(header: Header, text: str, end: bytes) -> str:
    """Return why the counts would have words that no tweet has."""
    rest, name = text[header.size :], header.names[header.column]
    if name != COLUMN:
        for line in re.split(r"\r*\n|\r", rest)[:2]:
            if COLUMN in names_in(line):
                return (
                    f"has two header rows, one with {name!r} and one with {COLUMN!r}. "
                    "Delete one of them."
                )
    record = header.layout.record.match(rest)
    is_last = header.column == len(header.names) - 1
    if header.layout.line_end == "\n" and is_last and record and record[1].endswith("\r\n"):
        return (
            "has mixed line endings, so \\r would be counted as part of some words. "
            "Convert it with `dos2unix`."
        )
    last = re.split(rb"[\r\n]+", end.rstrip(b" \r\n"))[-1]
    if header.layout.separator.encode() in last and not last.strip(b" \t,;|"):
        return (
            "ends with empty rows, which would be counted as the word 'nan'. Delete them and save "
            "the file again."
        )
    return ""
