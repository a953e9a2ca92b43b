"""A history that another language wrote is read, or refused by line and cause."""

from __future__ import annotations

import json

import pytest

from faultline.history.operation import Operation, read
from provision.reporting.exit_codes import UsageError

START = 1_800_000_000
LINE = {"process": 0, "kind": "write", "of": 7, "began": START, "ended": START + 1, "result": "ok"}


def line(**changed: object) -> str:
    return json.dumps(LINE | {"value": 1} | changed, ensure_ascii=False)


def test_what_other_languages_write() -> None:
    """Given a byte order mark, CRLF, blank lines, numbers as names, other keys, a line separator
    in a string, and a read without a value, which is how JavaScript writes `undefined`."""
    first = line(value="a\u2028b", node="h1", error=None)
    text = f"\ufeff{first}\r\n\r\n  \n{json.dumps(LINE | {'kind': 'read'})}\r\n\n"
    assert read(text, strict=True) == [
        Operation("0", "write", "7", START, START + 1, "ok", "a\u2028b"),
        Operation("0", "read", "7", START, START + 1, "ok", None),
    ]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (line(kind="get"), "write, read, swap, add, read_all, increment, read_counter, got 'get'"),
        (line(began=START * 1e3, ended=START * 1e3), "milliseconds, divide by 1,000"),
        (line(began=START * 10**9, ended=START * 10**9), "nanoseconds, divide by 1,000,000,000"),
        (line(began=0.5), "began.* since 1970, got 0.5"),
        (line(ended=float("nan")), "must be finite"),
        (line(began="2027-01-15T08:00:00Z"), "got `str` - at `..began`"),
        (line(process=None), "got `null` - at `..process`"),
        (json.dumps(LINE | {"val": 1}), "write .*missing .*'value'"),
        ('{"process": "a"}', "missing required field `kind`"),
        (f"[{line()}]", "Expected `object`, got `array`"),
        (line()[:-9], "Invalid JSON: .* at column"),
    ],
)
def test_a_line_that_would_be_misread(text: str, said: str) -> None:
    with pytest.raises(UsageError, match=f"x.jsonl, line 3: .*{said}"):
        read(f"{line()}\n\n{text}", "x.jsonl", strict=True)
