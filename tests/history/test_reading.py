"""Reading history files that were written by programs in other languages."""

from __future__ import annotations

import json

import pytest

from faultline.history.operation import Operation, read
from faultline_common.reporting.exit_codes import UsageError

START = 1_800_000_000
LINE = {"process": 0, "kind": "write", "of": 7, "began": START, "ended": START + 1, "result": "ok"}


def line(**changed: object) -> str:
    return json.dumps(LINE | {"value": 1} | changed, ensure_ascii=False)


def test_harmless_variations_in_the_format_are_accepted() -> None:
    """The file has a byte order mark, CRLF, blank lines, numeric names and extra keys.

    One string contains a Unicode line separator. The read has no value, because JavaScript omits
    `undefined`.
    """
    first = line(value="a\u2028b", node="h1", error=None)
    text = f"\ufeff{first}\r\n\r\n  \n{json.dumps(LINE | {'kind': 'read'})}\r\n\n"
    assert read(text, strict=True) == [
        Operation("0", "write", "7", START, START + 1, "ok", "a\u2028b"),
        Operation("0", "read", "7", START, START + 1, "ok", None),
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            line(kind="get"),
            "write, read, swap, add, read_all, increment, read_counter, call, got 'get'",
        ),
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
def test_a_parse_error_gives_the_line_number_and_the_cause(text: str, message: str) -> None:
    with pytest.raises(UsageError, match=f"x.jsonl, line 3: .*{message}"):
        read(f"{line()}\n\n{text}", "x.jsonl", strict=True)
