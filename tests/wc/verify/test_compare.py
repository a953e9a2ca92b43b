"""One host recounts for all origins, and a replica names each word that differs from a table."""

import json
from collections import Counter

import pytest

from wc.backends.redis.result_store import ResultStore
from wc.verify import word_table

pytestmark = pytest.mark.cluster

TEXTS = ["a a a a b", "b b c c", "d d \xe9"]
WORDS = Counter(" ".join(TEXTS).split())


@pytest.fixture(scope="module")
def counted(servers, tmp_path_factory):
    """Two jobs with a file on each origin: `top` publishes a, b and d, `all` every word."""
    folder = tmp_path_factory.mktemp("texts")
    for number, text in enumerate(TEXTS):
        (folder / f"{number}.txt").write_bytes(text.encode())
    servers.start()
    for name, publish in (("top", 3), ("all", 0)):
        servers.submit(name, f"{folder}/*.txt", publish=publish)
        servers.wait(name)
    return servers


def test_one_host_recounts_for_all(counted, tmp_path):
    out = tmp_path / "table"
    options = ("--job", "all", "--out", str(out), "--sum", "h1", "h2", "h3")
    answer = counted.ask(counted.nodes[0], "recount", *options)
    assert word_table.add(Counter(), out.read_bytes().splitlines()) == WORDS
    assert (answer["files"], answer["words"], answer["tokens"]) == (3, 5, 12)


def test_an_outdated_manifest_is_refused(cluster, tmp_path):
    # Given a replica that knows of a later revision of h2's files than its copy has
    (tmp_path / "in.txt").write_text("a")
    cluster.start()
    cluster.submit("old", str(tmp_path / "in.txt"))
    cluster.wait("old")
    ResultStore(cluster.client("h1"), "old").seal("h2", 1, 1, 0)
    options = ("--job", "old", "--out", str(tmp_path / "table"), "--sum", "h1", "h2")
    with pytest.raises(AssertionError, match="h2's manifest is out of date"):
        cluster.ask(cluster.nodes[0], "recount", *options)


@pytest.mark.parametrize("job", ["top", "all"])
@pytest.mark.parametrize(
    "change", [{}, {"a": 5}, {"c": 3}, {"\xe9": 0}, {"new": 1}, {"\xe9": 0, "new": 1}]
)
def test_a_table_gives_the_answer_of_one_object(counted, tmp_path, monkeypatch, job, change):
    monkeypatch.setattr(word_table, "LINE_WORDS", 2)
    expected = +Counter(dict(WORDS) | change)
    (tmp_path / "table").write_bytes(b"".join(word_table.lines(expected)))
    (tmp_path / "object").write_text(json.dumps(expected))
    command = (counted.nodes[1], "compare", "--job", job, "--expected")
    answer = counted.ask(*command, str(tmp_path / "table"), "--table")
    assert answer == counted.ask(*command, str(tmp_path / "object"))
    merged = [row[1:] for row in answer["differences"] if row[0] == "merged"]
    assert merged == [[word, change[word], WORDS[word]] for word in sorted(change)]


def test_a_set_with_right_counts_of_the_wrong_words(counted, tmp_path):
    # Given c in the place of d, which has the same count and comes first
    store = ResultStore(counted.client("h3"), "top")
    swap = counted.client("h3").pipeline()
    swap.zrem(store.keys.counts, "d").zadd(store.keys.counts, {"c": 2}).execute()
    (tmp_path / "table").write_bytes(b"".join(word_table.lines(WORDS)))
    options = ("--job", "top", "--expected", str(tmp_path / "table"), "--table")
    answer = counted.ask(counted.nodes[2], "compare", *options)
    assert answer["differences"] == [["published", "c", 0, 2], ["published", "d", 2, 0]]
