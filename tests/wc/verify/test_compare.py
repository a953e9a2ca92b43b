"""The commands that `verify` runs on the hosts, to recount a job and compare the counts."""

import json
from collections import Counter

import pytest

from tests.wc.stepping.cluster import stepped_cluster
from wc.backends.redis.result_store import ResultStore
from wc.verify import count_table

pytestmark = pytest.mark.cluster

TEXTS = ["a a a a b", "b b c c", "d d \xe9"]
WORDS = Counter(" ".join(TEXTS).split())


@pytest.fixture(scope="module")
def counted(tmp_path_factory):
    """A cluster with five finished jobs. The job named "top" publishes only "a", "b" and "d"."""
    folder = tmp_path_factory.mktemp("texts")
    for number, text in enumerate(TEXTS):
        (folder / f"{number}.txt").write_bytes(text.encode())
    with stepped_cluster() as cluster:
        cluster.start()
        jobs = {"top": 3, "all": 0, "old": 0, "no-extent": 3, "changed": 0}
        for name, publish in jobs.items():
            cluster.submit(name, f"{folder}/*.txt", publish=publish)
            cluster.wait(name)
        for process in cluster.processes:
            process.kill()  # otherwise, the drivers would repair the deliberate corruption
        yield cluster


def test_one_host_can_recount_the_files_of_all_hosts(counted, tmp_path):
    out = tmp_path / "table"
    options = ("--job", "all", "--out", str(out), "--sum", "h1", "h2", "h3")
    answer = counted.ask(counted.nodes[0], "recount", *options)
    assert count_table.to_counter(count_table.columns(out.read_bytes().splitlines())) == WORDS
    assert (answer["files"], answer["words"], answer["tokens"]) == (3, 5, 12)


def test_a_host_refuses_to_recount_if_its_copy_of_a_manifest_is_out_of_date(counted, tmp_path):
    # Make h1's copy of h2's manifest outdated, by telling h1 that a newer revision exists.
    ResultStore(counted.client("h1"), "old").seal("h2", 1, 1, 0)
    options = ("--job", "old", "--out", str(tmp_path / "table"), "--sum", "h1", "h2")
    with pytest.raises(AssertionError, match="h2's manifest is out of date"):
        counted.ask(counted.nodes[0], "recount", *options)


@pytest.mark.parametrize("job", ["top", "all"])
@pytest.mark.parametrize(
    "change", [{}, {"a": 5}, {"c": 3}, {"\xe9": 0}, {"new": 1}, {"\xe9": 0, "new": 1}]
)
def test_the_compare_command_accepts_expected_counts_as_a_table_or_a_json_object(
    counted, tmp_path, monkeypatch, job, change
):
    monkeypatch.setattr(count_table, "LINE_WORDS", 2)
    expected = +Counter(dict(WORDS) | change)
    (tmp_path / "table").write_bytes(b"".join(count_table.lines(expected)))
    (tmp_path / "object").write_text(json.dumps(expected))
    command = (counted.nodes[1], "compare", "--job", job, "--expected")
    answer = counted.ask(*command, str(tmp_path / "table"), "--table")
    digest = counted.ask(counted.nodes[0], "digest-counts", "--job", job)["digest"]
    assert answer.pop("digest", None) == (None if change else digest)
    assert answer == counted.ask(*command, str(tmp_path / "object"))
    merged = [row[1:] for row in answer["differences"] if row[0] == "merged"]
    assert merged == [[word, change[word], WORDS[word]] for word in sorted(change)]


def test_the_compare_command_detects_a_wrong_tie_break_in_the_top_words(counted, tmp_path):
    """The words "c" and "d" have the same count, but only "d" belongs in the top three."""
    store = ResultStore(counted.client("h3"), "top")
    swap = counted.client("h3").pipeline()
    swap.zrem(store.keys.counts, "d").zadd(store.keys.counts, {"c": 2}).execute()
    (tmp_path / "table").write_bytes(b"".join(count_table.lines(WORDS)))
    options = ("--job", "top", "--expected", str(tmp_path / "table"), "--table")
    answer = counted.ask(counted.nodes[2], "compare", *options)
    assert answer["differences"] == [["published", "c", 0, 2], ["published", "d", 2, 0]]


def test_a_missing_extent_is_a_difference(counted, tmp_path):
    store = ResultStore(counted.client("h1"), "no-extent")
    counted.client("h1").delete(store.keys.extent)
    (tmp_path / "table").write_bytes(b"".join(count_table.lines(WORDS)))
    options = ("--job", "no-extent", "--expected", str(tmp_path / "table"), "--table")
    answer = counted.ask(counted.nodes[0], "compare", *options)
    assert {source for source, *_ in answer["differences"]} == {"extent"}


def test_the_digest_of_the_stored_data_covers_everything_that_affects_the_counts(counted):
    def digest(host):
        options = ("--job", "changed", "--as-stored")
        return counted.ask(counted.node(host), "digest-counts", *options)["digest"]

    assert digest("h1") == digest("h2") == digest("h3")

    keys = ResultStore(counted.client("h3"), "changed").keys
    changes = [
        ("SET", keys.base("h2"), "counts"),
        ("HSET", keys.bases, "h3", f"2 {'0' * 40}"),
        ("HSET", keys.deltas("h1"), 1, "other counts"),
        ("HDEL", keys.deltas("h2"), 1),
        ("SETBIT", keys.applied("h1"), 2, 1),
        ("SETBIT", keys.retracted("h1"), 1, 1),
        ("HSET", keys.negatives("h1"), 1, "counts"),
        ("SETBIT", keys.taken("h1"), 1, 1),
        ("ZINCRBY", keys.counts, 1, "word"),
        ("HINCRBY", keys.extent, "distinct", 1),
    ]
    earlier_digests = [digest("h3")]
    for command in changes:
        counted.client("h3").execute_command(*command)
        assert digest("h3") not in earlier_digests, command
        earlier_digests.append(digest("h3"))
