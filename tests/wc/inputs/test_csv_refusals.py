"""Planning rejects a file that is not a valid CSV file of tweets, and says how to fix it."""

from __future__ import annotations

from pathlib import Path

import pytest

from wc.inputs.expand import InputError, expand
from wc.jobs.job_options import Reading

ROWS = "1,green tea,en\n2,tea,en\n"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "cannot be read as tweets.* no header"),
        ("id,body,lang\n" + ROWS, "no column named 'text'.* 'id,body,lang'.* --column"),
        ("Our tweets, 2024\n\nid;body\n1;tea\n", "no column named 'text'.* 'id;body'.* --column"),
        ("Text,,\nid,text,lang\n" + ROWS, "Lines 1 and 2 both look like a header"),
        ("id,text\n" + ROWS, "line 2.* 3 fields.* header has 2"),
        ("id,text\n1,tea\r\n2,tea\r\n", "mixed line endings"),
        ('{"id": 1, "text": "green tea"}\n{"id": 2\n', "JSON Lines.* line 2 is not valid JSON"),
        ('{\n  "text": "tea"\n}\n', r"line 1 .*jq -c \. FILE"),
        ('[{"text": "tea"}]\n', r"jq -c '\.\[\]' FILE"),
    ],
)
def test_planning_explains_why_a_csv_file_is_invalid(
    tmp_path: Path, text: str, reason: str
) -> None:
    path = tmp_path / "tweets.csv"
    path.write_text(text, newline="")
    with pytest.raises(InputError, match=f"{path} .*{reason}"):
        expand(str(path), Reading("tweets-csv"))


def test_a_quoted_csv_field_may_contain_crlf_or_a_line_of_commas(tmp_path: Path) -> None:
    path = tmp_path / "tweets.csv"
    path.write_text('id,text\n1,"green\r\ntea"\n2,"\n,,\n"\n', newline="")
    assert [file.path for file in expand(str(path), Reading("tweets-csv"))] == [str(path)]


def test_the_csv_tokenizer_accepts_title_rows_and_empty_rows(tmp_path: Path) -> None:
    path = tmp_path / "tweets.csv"
    path.write_text("Our tweets\n\nid,body,lang\n" + ROWS + ",,\n")
    [file] = expand(str(path), Reading("tweets-csv", column="body"))
    assert not file.whole
