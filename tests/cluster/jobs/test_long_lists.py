"""Long lists of words survive sorting, transfer and formatting."""

import csv
import io
import json
from collections import Counter

import pandas as pd
import pytest

from faultline.cluster.counts.export_formats import CSV, JSON_LINES, TSV
from faultline.cluster.counts.words import replica_lines
from faultline.cluster.jobs.progress.top_words import WordList, ask_top, table, tsv_stream
from faultline.cluster.wc_client import local_fork_server
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.output import json_pieces
from tests.support.netns import unique_name, write_inventory
from wc.counts import delta, python_kernel
from wc.counts.tally import new_tally
from wc.protocol import tsv_chunks
from wc.protocol.word_groups import grouped
from wc.requests.word_requests import StreamTsv

ODD = ["", '"', '"a"', "a\tb", "\n", "a\r", "\r\n", "\\", "\\n", "nan", "NULL", "007", "é😀", "#"]
PAIRS = [(word, 9 - number // 3) for number, word in enumerate(ODD)]
HEADER, GROUP = '{"rows": 2}', '{"count": 1, "words": ["a"]}'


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


@pytest.fixture
def hosts(tmp_path):
    document = {"cluster": {"name": unique_name(), "connection": "loopback", "hosts": 1}}
    with JobHosts(write_inventory(tmp_path / "inventory.toml", document).inventory) as cluster:
        yield cluster


@pytest.mark.parametrize("lines", [[], [HEADER, GROUP], [HEADER, GROUP, GROUP[:-3]]])
def test_a_truncated_word_list_is_an_error_even_if_the_host_command_succeeds(
    hosts, monkeypatch, lines
):
    monkeypatch.setattr(local_fork_server, "stream", lambda *_: lines)
    with pytest.raises(HostError):
        ask_top(hosts, "job", 0, hosts.inventory.hosts)


@pytest.mark.parametrize("raw", [False, True])
@pytest.mark.parametrize("lost", range(3))
def test_a_tsv_stream_is_an_error_if_any_of_its_lines_is_missing(hosts, monkeypatch, lost, raw):
    def receive():
        with tsv_stream(hosts, hosts.inventory.hosts[0], StreamTsv(tsv=True)) as stream:
            return list(stream.parts)

    chunks = ["é\t2\n".encode(), b"a\t1\n"]
    messages = tsv_chunks.encode(iter(chunks), raw=raw)
    lines = [one if isinstance(one, bytes) else json.dumps(one) for one in messages]
    monkeypatch.setattr(local_fork_server, "stream", lambda *_: [HEADER, *lines])
    assert receive() == chunks
    del lines[lost]
    with pytest.raises(HostError, match="did not arrive"):
        receive()
