"""The planner reports skipped rows, and detects CSV files that are being read as plain text."""

from __future__ import annotations

import gzip
from collections.abc import Callable
from pathlib import Path

import pytest

from faultline.cluster.jobs.inputs import input_notes
from faultline_common.reporting.result import Listener
from wc.inputs.csv_check import UNPACKED_BYTES
from wc.inputs.expand import expand, expand_all
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import Reading


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@pytest.mark.parametrize("codec", ["cp1252", "utf-16", "utf-8-sig"])
@pytest.mark.parametrize("rows", [1, 3000])
def test_the_planner_reports_how_many_title_rows_and_empty_rows_are_skipped(
    tmp_path: Path, pack: Callable[[bytes], bytes], codec: str, rows: int
) -> None:
    """With 3,000 rows, neither the title nor the empty rows fit in the planner's first read."""
    path, findings = tmp_path / "a", Findings()
    text = "Umfrage " * rows + "\r\n2026\t\r\nid\tGröße\r\n" + "1\tsehr groß\r\n" * rows
    path.write_bytes(pack((text + "\t\r\n" * rows).encode(codec)))
    expand(str(path), Reading("tweets-csv", encoding="cp1252", column="Größe"), findings)
    assert findings.skipped == {str(path): {"title_rows": 2, "empty_rows": rows}}


def notes_on(pattern: str, listener: Listener) -> input_notes.InputNotes:
    expand(pattern, Reading("tweets-csv"), on_host := Findings())
    (findings := Findings()).merge(on_host)
    return input_notes.report(findings, listener)


def test_the_planner_lists_the_files_that_it_could_not_check_for_empty_rows(tmp_path: Path) -> None:
    """The planner reaches its decompression limit after checking one of the two files."""
    text = b"id,text\n" + b"1,hello\n" * (UNPACKED_BYTES // 12) + b",\n,\n"
    for name in "ab":
        (tmp_path / name).write_bytes(gzip.compress(text, 1))
    notes = notes_on(f"{tmp_path}/*", Listener())
    assert [rows["empty_rows"] for rows in notes["skipped_rows"].values()] == [2]
    assert len({*notes["skipped_rows"], *notes["unchecked_ends"]}) == 2


def test_an_update_only_has_the_notes_about_its_own_files(tmp_path: Path) -> None:
    for name in "ab":
        (tmp_path / name).write_text("Title\nid,text\n1,hello\n")
    expand(f"file://{tmp_path}/*", Reading("tweets-csv"), findings := Findings())
    assert list(findings.about({f"file://{tmp_path}/b"}).skipped) == [f"{tmp_path}/b"]


@pytest.mark.parametrize(
    ("name", "content", "is_table"),
    [
        ("a", b"id,text\n1,hello", True),
        ("a.txt", "id\tText\r\n1\thello\r\n".encode("utf-16"), True),
        ("a.csv.gz", gzip.compress(b"Tweets\nid;text\n1;hello\n", mtime=0), True),
        ("a.csv", b"id,context\n1,hello\n", False),
        ("a.txt", b"Images, text, sound\nred, green, blue\n", False),
        ("a.txt", b"text\nmore\n", False),
    ],
)
def test_a_csv_file_with_a_text_column_is_detected(
    tmp_path: Path, name: str, content: bytes, is_table: bool
) -> None:
    (tmp_path / name).write_bytes(content)
    expand(str(tmp_path / name), Reading(), findings := Findings())
    assert bool(findings.table) == is_table


@pytest.mark.parametrize(
    ("name", "content", "is_table"),
    [
        ("a.csv", "id,body\n1,hello\n", True),
        ("a.csv", ',"Review Text"\r\n0,hello\r\n', True),
        ("a", "id\tbody\n" + "1\thello, world\n" * 3, True),
        ("a", "id,body\n1,hello\nand so on\nand on\n", False),
        ("a.csv", "1,hello\n2,world\n", False),
        ("a.csv", "hello\nworld\n", False),
        ("a.txt", "Roses are red,\n" * 9, False),
        ("a.txt", "Row, row, row\n" * 9, False),
        ("a.c", "start();\n" * 9, False),
    ],
)
def test_a_csv_file_without_a_text_column_gets_a_hint(
    tmp_path: Path, name: str, content: str, is_table: bool
) -> None:
    (tmp_path / name).write_text(content)
    expand(str(tmp_path / name), Reading(), findings := Findings())
    assert ("--column NAME" in input_notes.report(findings, Listener()).get("hint", "")) == is_table


def test_a_csv_file_is_detected_even_if_many_other_files_precede_it(tmp_path: Path) -> None:
    for number in range(200):
        (tmp_path / f"{number}.txt").write_text("words")
    (tmp_path / "a.csv").write_text("id,text\n1,hello\n")
    expand_all([f"{tmp_path}/*.txt", f"{tmp_path}/*.csv"], Reading(), findings := Findings())
    assert findings.table == f"{tmp_path}/a.csv"
