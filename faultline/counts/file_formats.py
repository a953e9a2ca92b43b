"""The file formats of `fab top --output` (see docs/jobs.md)."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import NamedTuple

#: Matches the start of a word that a spreadsheet would not keep as text.
NOT_TEXT = re.compile(
    r"""
    \s*[-=+@']                # a formula, or an apostrophe that the spreadsheet would remove
    | \W*\d                   # a number, amount, date or time, such as 007, $5 or 1/2
    | (jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*\W*\d
    | \s*(true|false|\#n/a|\#[a-z/0]+[!?])\s*$
    """,
    re.VERBOSE | re.IGNORECASE,
)
#: Spreadsheets drop these control characters, or refuse a file that contains them.
CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


class Format(NamedTuple):
    """A file's first line, and a function that formats the rows for words that share a count."""

    header: str
    rows: Callable[[int, list[str]], str]


def _tsv(count: int, words: list[str]) -> str:
    """Quote words as CSV does, because neither pandas nor DuckDB decodes backslash escapes."""
    end = f"\t{count}\n"
    cells = [
        '"' + word.replace('"', '""') + '"'
        if not word or '"' in word or "\t" in word or "\n" in word or "\r" in word
        else word
        for word in words
    ]
    return end.join(cells) + end


def _csv(count: int, words: list[str]) -> str:
    """Quote every word, because some spreadsheets also split at semicolons."""
    end, is_not_text = f'",{count}\n', NOT_TEXT.match
    cells = [(f"'{word}" if is_not_text(word) else word).replace('"', '""') for word in words]
    text = '"' + f'{end}"'.join(cells) + end
    return CONTROL.sub(lambda match: repr(match[0])[1:-1], text)


def _json_lines(count: int, words: list[str]) -> str:
    start, end = '{"word": ', f', "count": {count}}}\n'
    return start + json.dumps(words, ensure_ascii=False, separators=(end + start, ""))[1:-1] + end


TSV = Format("word\tcount\n", _tsv)
# Spreadsheets need the byte order mark to recognize UTF-8.
CSV = Format('\ufeff"word","count"\n', _csv)
JSON_LINES = Format("", _json_lines)
BY_EXTENSION = {".tsv": TSV, ".csv": CSV, ".jsonl": JSON_LINES, ".ndjson": JSON_LINES}
