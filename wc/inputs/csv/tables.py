"""Check a CSV file of tweets before a job is created.

This catches problems that would fail the job or skew its counts, such as a missing column or
records with too many fields.
"""

from __future__ import annotations

import re

from wc.jobs.reading import Reading
from wc.text import tokenizers
from wc.text.csv_header import BadRecord, Header, names_in
from wc.text.tweets_csv import Tweets


def refusal(begin: bytes, end: bytes | None, reading: Reading) -> str:
    """Explain why a file cannot be counted as tweets, or return "" if it looks valid.

    ``begin`` and ``end`` are the file's first and last bytes, in UTF-8. If ``end`` is None,
    ``begin`` is the whole file.
    """
    text = begin.decode(errors="ignore").removeprefix("\ufeff")
    rules = max(2, tokenizers.tokenizer(reading.tokenizer).rules)
    tweets = Tweets(rules, reading.column)
    try:
        tweets.feed(text)
        if end is None:
            tweets.finish()
            text, end = text + "\n", begin
    except BadRecord as error:
        return f"cannot be read as tweets. {error}"
    if not (header := tweets.header):
        return ""
    rest = text[header.size :]
    record = header.layout.record.match(rest)
    is_last = header.column == len(header.names) - 1
    if header.layout.line_end == "\n" and is_last and record and record[1].endswith("\r\n"):
        return (
            "has mixed line endings, so \\r would be counted as part of some words. "
            "Convert it with `dos2unix`."
        )
    return _extra_rows(header, reading.column, rest, end) if rules < 4 else ""


def _extra_rows(header: Header, column: str, rest: str, end: bytes) -> str:
    """Describe any rows that tokenizers before version 4 would mistake for records."""
    name = header.names[header.column]
    if name != column:
        for line in re.split(r"\r*\n|\r", rest)[:2]:
            if column in names_in(line):
                return (
                    f"has two header rows, one with a {name!r} column and one with a {column!r} "
                    "column. Delete one of the rows."
                )
    last = re.split(rb"[\r\n]+", end.rstrip(b" \r\n"))[-1]
    if header.layout.separator.encode() in last and not last.strip(b" \t,;|"):
        return (
            "ends with empty rows, which would be counted as the word 'nan'. Delete them and save "
            "the file again."
        )
    return ""
