"""Long lists of words survive sorting, transfer and formatting."""

import csv
import io
import json
from collections import Counter
from types import SimpleNamespace

import pandas as pd
import pytest

from faultline.cluster.counts.export_formats import CSV, JSON_LINES, TSV
from faultline.cluster.counts.words import replica_lines
from faultline.cluster.jobs.progress.top_words import WordList, ask_top, table
from faultline.cluster.wc_client.job_hosts import HostError
from faultline_common.reporting.output import json_pieces
from wc.counts import delta, python_kernel
from wc.counts.tally import new_tally
from wc.protocol import tsv_chunks
from wc.protocol.word_groups import grouped

ODD = ["", '"', '"a"', "a\tb", "\n", "a\r", "\r\n", "\\", "\\n", "nan", "NULL", "007", "é😀", "#"]
PAIRS = [(word, 9 - number // 3) for number, word in enumerate(ODD)]


def written(file_format, pairs):
    return file_format.header + "".join(file_format.rows(*group) for group in grouped(pairs))


@pytest.mark.parametrize("new_tally", [new_tally, python_kernel.Tally])
@pytest.mark.parametrize("limit", [0, 1, 5000, 10**6])
def test_a_tally_returns_words_in_the_same_order_with_or_without_grouping(new_tally, limit):
    # These words have many ties and long common prefixes, and some differ only in trailing NULs.
    urls = [f"https://example.com/{number * number % 30011}" for number in range(16000)]
    tally = new_tally()
    assert not list(tally.groups(limit))
    tally.add(delta.pack(Counter([*ODD, *urls, *("a" + "\0" * n for n in range(30))])))
    assert list(WordList(tally.groups(limit))) == tally.top(limit)


def test_tsv_output_preserves_every_word_when_pandas_reads_it():
    file = io.BytesIO(written(TSV, PAIRS).encode())
    frame = pd.read_csv(file, sep="\t", dtype={"word": str}, na_filter=False)
    assert list(zip(frame["word"], frame["count"], strict=True)) == PAIRS


def test_json_preserves_every_word():
    pairs = [*PAIRS, ("a\0b", 1)]
    lines = written(JSON_LINES, pairs).splitlines()
    assert list(map(json.loads, lines)) == [{"word": word, "count": n} for word, n in pairs]
    answer = {"words": WordList(grouped(pairs)), "h1": {"words": WordList([])}}
    assert "".join(json_pieces(answer)) == json.dumps({"words": pairs, "h1": {"words": []}})


def test_csv_output_marks_formulas_numbers_and_dates_as_text():
    marked = ["=1+1", "\t=1", "+0000", "-x", "@a", "'tis", "007", "$5", "MARCH1", "true", "#N/A"]
    plain = ["", "May", "a=1", 'a,"b', "#tag", "h2o", "a\nb"]
    text = written(CSV, [(word, 1) for word in [*marked, *plain, "\0"]])
    _, *rows = csv.reader(io.StringIO(text))
    assert [word for word, _ in rows] == [*(f"'{word}" for word in marked), *plain, "\\x00"]


def test_a_long_table_has_one_line_per_word():
    words = WordList([(1234567, ["", "a\nb"]), (1, list(map(str, range(2000))))])
    lines = "\n".join(table(words)).splitlines()
    assert lines[1:4] == ["1,234,567  (empty word)", "1,234,567  a\\nb", "        1  0"]
    assert len(lines) == 2003


def test_the_counts_of_differing_replicas_are_shown_side_by_side():
    counts = {"h1": {"a": 2, "b": 2, "c": 0}, "h2": {"a": 1000, "b": 1, "c": 1}}
    replicas = {host: {"applied": 3, "words": list(one.items())} for host, one in counts.items()}
    assert list(replica_lines(replicas))[2:] == [
        " 2  1,000  a",
        " 2      1  b",
        " 0      1  c",
    ]


@pytest.mark.parametrize("raw", [False, True])
def test_tsv_chunks_arrive_as_they_were_sent(raw):
    chunks = ["é\t2\n".encode(), b"a\t1\n"]
    assert list(tsv_chunks.decode(tsv_chunks.encode(iter(chunks), raw=raw))) == chunks


def test_a_word_list_that_is_shorter_than_its_header_says_is_an_error():
    def follow(_host, _request):
        yield {"rows": 2}
        yield {"count": 1, "words": ["a"]}

    cluster = SimpleNamespace(follow=follow, first=lambda ask, hosts: ask(hosts[0]))
    with pytest.raises(HostError, match="Expected 2 words"):
        ask_top(cluster, "job", 0, [SimpleNamespace(name="h1")])
