"""Check a CSV file of tweets before a job is created.

This catches problems that would fail the job or skew its counts, such as a missing `text` column,
records with too many fields and the empty rows that spreadsheets leave at the end.
"""

from __future__ import annotations

import re

from wc.text.csv_header import COLUMN, BadRecord, Header, find_header, names_in
from wc.text.tweets_csv import Tweets


def refusal(begin: bytes, end: bytes | None) -> str:
    """Explain why a file cannot be counted as tweets, or return "" if it looks valid.

    ``begin`` and ``end`` are the file's first and last bytes. If ``end`` is None, ``begin`` is the
    whole file.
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
        return f"cannot be read as tweets. {error}"
    return _formatting_problem(header, text, begin if end is None else end) if header else ""


def _formatting_problem(header: Header, text: str, end: bytes) -> str:
    """Check for CSV formatting mistakes that would add spurious words to the counts.

    Returns a description of the first mistake, or "" if there are none.
    """
    rest, name = text[header.size :], header.names[header.column]
    if name != COLUMN:
        for line in re.split(r"\r*\n|\r", rest)[:2]:
            if COLUMN in names_in(line):
                return (
                    f"has two header rows, one with a {name!r} column and one with a {COLUMN!r} "
                    "column. Delete one of the rows."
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
