"""Every record of a CSV file is in exactly one split, no matter where the file is divided."""

import io
import os
import random
from collections import Counter, deque
from itertools import count
from types import SimpleNamespace

import pandas as pd
import pytest

from tests.support.netns import poll
from tests.wc.support import csv_truth
from tests.wc.support.recount import count_tweets
from wc.counts import delta, kernel
from wc.inputs import csv_reader, encodings
from wc.inputs.csv_reader import Boundaries
from wc.inputs.split_counts import csv_part, open_pieces
from wc.jobs.manifests.manifest import InputFile, Manifest
from wc.jobs.spec import JobSpec
from wc.text import tweets_csv
from wc.text.csv_header import Layout
from wc.worker.count_split import Failure, count_split

EXAMPLES = 100


@pytest.fixture
def rng(monkeypatch):
    """Return a seeded random generator, and shrink the blocks used to search for boundaries."""
    monkeypatch.setattr(csv_reader, "FIRST_READ", 2)
    monkeypatch.setattr(csv_reader, "LARGEST_READ", 16)
    return random.Random(1)


@pytest.fixture
def save(tmp_path):
    numbers = count()

    def save(data):
        path = tmp_path / f"{next(numbers)}.csv"
        path.write_bytes(data)
        return path

    return save


def count_splits(path, size, **options):
    """Count a file's splits in random order. Return the counts, or a list of errors."""
    spec = JobSpec("job", "", "tweets-csv", "strict", size, 1, ("h1",), True, 0, **options)
    status, kind = path.stat(), encodings.compression(path.read_bytes())
    manifest = Manifest(
        size, [InputFile(str(path), status.st_size, status.st_mtime_ns, kind, False)]
    )

    def run(seq):
        claim = SimpleNamespace(split=manifest.split(seq))
        pieces = open_pieces(claim.split, spec.reading)
        arguments = pieces, spec.tokenizer, spec.errors, spec.column
        return count_split(
            spec, claim, "", pieces, lambda: kernel.count(*arguments, csv_part(pieces))
        )

    results = [*map(run, random.Random(size).sample(range(1, manifest.total + 1), manifest.total))]
    if failures := [result for result in results if isinstance(result, Failure)]:
        assert all(failure.final for failure in failures)
        return sorted(failure.error["error"] for failure in failures)
    return sum((Counter(delta.unpack(result)) for result in results), Counter())


def noise(rng, separator=",", line_end="\n", most=40):
    pieces = [*'""" \t\r\naé', '""', f'{separator}"', f'{separator}  "', separator, line_end]
    weights = [rng.random() ** 2 for _ in pieces]
    return "".join(rng.choices(pieces, weights, k=rng.randrange(most)))


def test_the_total_of_all_splits_agrees_with_pandas_even_if_quotes_are_misplaced(rng, save):
    for _ in range(EXAMPLES):
        data = f"id,text,a,b,c\n1,first\n{noise(rng)}last".encode()
        expected, counts = csv_truth.words(data), count_splits(save(data), rng.randint(1, 20))
        assert isinstance(counts, list) if expected is None else counts == Counter(expected), data


def test_a_quoted_field_is_not_split_even_if_its_contents_look_like_records(rng, save):
    for _ in range(EXAMPLES // 5):
        sep, end = rng.choice(",;\t|"), rng.choice(["\n", "\r\n", "\r"])
        texts = [noise(rng, sep, end, 12).replace('"', '""') for _ in range(5)]
        rows = [
            rng.choice([f'1{sep}"{text}"', f'1{sep}"{end}2{sep}{text}"', sep]) for text in texts
        ]
        table = end.join([f"id{sep}Größe", f"0{sep}first", *rows, f"3{sep}last", ""])
        frame = pd.read_csv(io.StringIO(table, newline=""), sep=sep, dtype=str)
        expected = Counter(" ".join(frame["Größe"].fillna("nan")).split(" "))
        text = f'"Größen{end}2026"{sep}{end}{table}' + (sep + end) * rng.randrange(20)
        codec, encoding = rng.choice([("utf-8", ""), ("utf-8-sig", ""), ("cp1252", "cp1252")])
        path, size = save(text.encode(codec)), rng.randint(1, 30)
        assert count_splits(path, size, column="Größe", encoding=encoding) == expected, text
        assert count_tweets(text, "Größe") == expected, text


@pytest.mark.parametrize("longest", [30, tweets_csv.LONGEST_RECORD])
def test_splitting_a_csv_file_does_not_change_its_counts_in_any_dialect(
    rng, save, monkeypatch, longest
):
    for module in (tweets_csv, csv_reader):
        monkeypatch.setattr(module, "LONGEST_RECORD", longest)
    for _ in range(EXAMPLES):
        sep, end = rng.choice(",;\t|"), rng.choice(["\n", "\r\n", "\r"])
        # Detecting the padding takes several rows, so omit it if the limit is only 30 bytes.
        padding = rng.choice(["", " "]) if longest > 30 else ""
        header = (sep + padding).join(rng.sample(["text", *"abc"], 4))
        text = header + end + noise(rng, sep, end, 60)
        path = save(text.encode())
        whole, counts = count_splits(path, 1000), count_splits(path, rng.randint(1, 20))
        if isinstance(whole, list):
            assert isinstance(counts, list), text
        else:
            assert counts == whole == count_tweets(text), text


def boundaries(data, reads):
    def read_at(offset, length):
        reads.append(length)
        return data[offset : offset + length]

    return Boundaries(read_at, data.index(b"\n") + 1, Layout(",", "\n"), deque(maxlen=32))


def test_workers_agree_on_boundaries_even_after_a_record_that_is_too_long(rng, monkeypatch):
    monkeypatch.setattr(csv_reader, "LONGEST_RECORD", 8)
    for _ in range(EXAMPLES):
        data = f"text\n{noise(rng, most=80)}".encode()
        reused = boundaries(data, [])
        for offset in rng.choices(range(len(data)), k=20):
            expected = boundaries(data, []).find(offset, len(data))
            assert reused.find(offset, len(data)) == expected, data


def test_finding_a_record_boundary_reads_only_a_few_kilobytes_of_ordinary_tweets():
    data, reads = b"id,text\n" + b'1,"green,\ntea"\n2,tea\n' * 100_000, []
    boundaries(data, reads).find(len(data) // 2, len(data))
    assert sum(reads) < 20_000


@pytest.mark.parametrize("row", [b"1,tea\n", b'1,""\n', b'"\n', b'"', b"tea ", b",\n"])
def test_record_boundaries_are_found_in_linear_time_even_if_quotes_are_ambiguous(row):
    data, reads = b"id,text\n" + row * (500_000 // len(row)), []
    search = boundaries(data, reads)
    for offset in range(0, len(data), 5000):
        search.find(offset, min(len(data), offset + 5000))
    assert sum(reads) < 4 * len(data)


@pytest.mark.parametrize("size", [7, 100, 10_000])
@pytest.mark.parametrize(
    ("bad", "message"),
    [(b"1,2,3", "has 3 fields"), (b'1,"tea', "closing quote"), (b"1,\xff", "byte 419")],
)
def test_the_position_in_a_csv_error_is_relative_to_the_file_rather_than_the_split(
    save, size, bad, message
):
    data = b"\xef\xbb\xbfTitle\nid,text\n" + b'1,"a\nb"\n' * 50 + bad + b"\n2,tea" * 50
    [error] = count_splits(save(data), size)
    assert "line 103" in error
    assert message in error


def test_an_invalid_byte_in_the_header_is_an_error(save):
    assert "byte 1," in count_splits(save(b"i\xff,text\n1,tea\n"), 5)[0]


def test_the_header_is_read_again_if_a_file_is_rewritten_with_the_same_size_and_mtime(save):
    path = save(b"id,text\na,b\n")
    before = path.stat()
    assert count_splits(path, 5) == {"b": 1}
    # Timestamps are coarse, so rewrite the file until its ctime changes.
    poll(lambda: path.write_bytes(b"text,id\na,b\n") and path.stat().st_ctime > before.st_ctime)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert count_splits(path, 5) == {"a": 1}
