"""A stream divides a CSV file into batches of whole records, in any dialect or encoding."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from wc.counts import delta, kernel
from wc.inputs.csv_reader import record_batches
from wc.inputs.field_reader import FieldReader
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import FileSplit
from wc.text.csv_header import BadRecord
from wc.verify import all_cores, serial_csv


def streamed(path: Path, reading: Reading) -> list[Counter[str]]:
    """Return the word counts of each three-record batch, after checking them against `verify`."""
    status, batches = path.stat(), []
    whole = all_cores.whole_file(str(path), "records", reading)
    for batch in record_batches(str(path), 3, reading):
        split = FileSplit(str(path), *batch, status.st_size, status.st_mtime_ns, "records")
        pieces = FieldReader(split, reading)
        words = Counter(delta.unpack(kernel.count(pieces, reading.tokenizer, part=pieces.part())))
        twice = serial_csv.count_records(whole, {batch: 2}, "strict")
        assert twice == words + words
        batches.append(words)
    return batches


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("begin", ["é;text", "sep=;\né; Text"])
def test_batches_contain_whole_records(tmp_path: Path, line_end: str, begin: str) -> None:
    rows = [*begin.split("\n"), "1;tea", '2;"now; then"', "", '3;"green\ntea"', "4;tea"]
    path = tmp_path / "tweets.csv"
    path.write_text(line_end.join([*rows, ""]), newline="")
    first = {"tea": 1, "now;": 1, "then": 1, "green\ntea": 1}
    assert streamed(path, Reading("tweets-csv")) == [first, {"tea": 1}]


@pytest.mark.parametrize("line_end", ["\r\n", "\r"])
@pytest.mark.parametrize(
    "codec", ["utf-8-sig", "utf-16", "utf-32", "utf-16-be", "cp1251", "cp932", "iso2022_jp"]
)
def test_a_spreadsheet_export_gives_the_same_batches_in_any_encoding(
    tmp_path: Path, codec: str, line_end: str
) -> None:
    """In cp932, the second byte of "л" could be mistaken for the "|" separator."""
    rows = ["Отчёт|", "id|Твит", "1|чай", '2|"л\nл"', "|", '3|л"', "|", "|", "|", ""]
    path = tmp_path / "tweets.csv"
    path.write_bytes(line_end.join(rows).encode(codec))
    encoding = "" if codec in ("utf-8-sig", "utf-16", "utf-32") else codec
    # An empty row is counted as "nan" at the end of a batch, but is skipped at the end of the file.
    batches = streamed(path, Reading("tweets-csv", "strict", encoding, "Твит"))
    assert batches == [{"чай": 1, "л\nл": 1, "nan": 1}, {'л"': 1}]


def test_a_csv_file_cannot_be_streamed_if_its_records_cannot_be_decoded_separately(
    tmp_path: Path,
) -> None:
    path = tmp_path / "tweets.csv"
    path.write_bytes("text\n차\n차\n".encode("iso2022_kr"))
    with pytest.raises(BadRecord, match=r"tweets\.csv.* iso2022_kr .* UTF-8"):
        record_batches(str(path), 1, Reading("tweets-csv", encoding="iso2022_kr"))


@pytest.mark.parametrize("codec", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    ("header", "record", "quoting"),
    [
        ("", '{"text": "\\"a é"}\n\n', "standard"),
        ("id\ttext\n", '1\t"a é\n', "none"),
        ("id,text\n", '1,"\\"a é"\n', "backslash"),
    ],
)
def test_json_lines_and_other_quoting_can_be_streamed(
    tmp_path: Path, header: str, record: str, quoting: str, codec: str
) -> None:
    (path := tmp_path / "a").write_text(header + record * 4, codec)
    batches = streamed(path, Reading("tweets-csv", quoting=quoting))
    assert batches == [{'"a': 3, "é": 3}, {'"a': 1, "é": 1}]
