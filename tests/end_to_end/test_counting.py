"""Count the gospels on three hosts, and compare every command's result with Python's own count."""

import re
from collections import Counter

import pytest

from tests.end_to_end.support import admin, count_of, host_names, same, shares_cluster, until
from wc.backends.redis.keys import REPAIR, JobKeys

pytestmark = [pytest.mark.cluster, shares_cluster]

#: The number of words that the job "top100" publishes.
PUBLISHED = 100


@pytest.fixture(scope="module")
def kjv(cluster, bible):
    """The result of a job named "kjv", which publishes all of its words."""
    return cluster.json("start-job", "--input", bible.glob, "--name", "kjv", "--top", "all")


@pytest.fixture(scope="module")
def top100(cluster, bible):
    """The result of a job named "top100", which publishes only its most frequent words."""
    options = ("--name", "top100", "--publish", str(PUBLISHED), "--top", "all")
    return cluster.call("start-job", "--input", bible.glob, *options)


@pytest.fixture(scope="module")
def ranking(bible):
    """All (word, count) pairs, in the order of a Redis sorted set."""
    return sorted(bible.counts.items(), key=lambda row: (row[1], row[0]), reverse=True)


def published(cluster, host, job):
    rows = admin(cluster, host).zrevrange(JobKeys(job).counts, 0, -1, withscores=True)
    return [(word.decode(), int(count)) for word, count in rows]


def test_provision_prints_a_summary_and_suggests_the_next_command(provisioned):
    _, output = provisioned
    assert re.findall(r"changed +(h\d): new host; started redis", output) == ["h1", "h2", "h3"]
    assert re.search(r"failed=0\n.*`fab start-job`.*\n\Z", output), output


def test_every_replica_publishes_the_exact_counts(cluster, bible, kjv):
    assert kjv["complete"]
    assert same(count_of(kjv), bible.counts)
    for host in host_names(cluster):
        assert same(Counter(dict(published(cluster, host, "kjv"))), bible.counts)


def test_fab_top_lists_all_words_by_descending_count(cluster, bible, kjv):
    answer = cluster.call("top", "--job", "kjv", "--limit", "0")
    assert {"job": "kjv", "complete": True, "applied": answer["total"]}.items() <= answer.items()
    assert same(count_of(answer), bible.counts)
    counts = [count for _, count in answer["words"]]
    assert counts == sorted(counts, reverse=True)


def test_fab_top_prints_a_table_of_the_most_frequent_words(cluster, ranking, kjv):
    shown = cluster.fab("top", "--job", "kjv", "--limit", "3").stdout
    assert "kjv on h1: complete, " in shown
    for word, count in ranking[:3]:
        assert f"{count:,} │ {word} " in shown
    assert f"{ranking[3][1]:,}" not in shown


def test_fab_count_looks_up_each_word_once_in_the_given_order(cluster, bible, kjv):
    options = ["--job", "kjv", "--words", "the  lord the", "--word", "", "--word", "the lord"]
    answer = cluster.call("count", *options)
    words = ["the", "lord", "", "the lord"]
    assert answer["words"] == [[word, bible.counts[word]] for word in words]
    assert answer["complete"]
    shown = cluster.fab("count", *options).stdout
    assert "kjv on h1: complete, " in shown
    assert f"{bible.counts['the']:,} │ the " in shown
    assert "completed job found no occurrences of (empty word) or 'the lord'" in shown


def test_fab_count_requires_at_least_one_word(cluster):
    assert "--words is missing" in cluster.error("count", "--words", " ")


def test_verify_compares_every_word_on_every_replica(cluster, bible, kjv):
    words = len(bible.counts)
    created = {job["name"]: job["created"] for job in cluster.call("jobs")["jobs"]}
    assert cluster.call("verify", "--job", "kjv") == {
        "verdict": "valid",
        "job": "kjv",
        "created": created["kjv"],
        "revision": 0,
        "words": words,
        "tokens": bible.counts.total(),
        "replicas": {
            host: {"merged": words, "published": words, "different": 0}
            for host in host_names(cluster)
        },
        "differences": [],
        "reason": "",
        "without": [],
        "uncounted": {"missed": [], "later": [], "unclear": []},
    }


def test_fab_status_returns_the_json_fields_that_scripts_rely_on(cluster, bible, top100):
    hosts = host_names(cluster)
    until(lambda: all(admin(cluster, host).exists(REPAIR) for host in hosts))
    answer = cluster.call("status", "--job", "top100")
    assert list(answer["hosts"]) == list(answer["replicas"]) == hosts
    assert answer["converged"] is True
    assert answer["faults"] == []
    job = answer["job"]
    assert (job["name"], job["complete"]) == ("top100", True)
    assert job["total"] == job["applied"] > len(hosts)
    assert len({replica["digest"] for replica in answer["replicas"].values()}) == 1
    extent = {"words": PUBLISHED, "distinct": len(bible.counts), "limit": PUBLISHED}
    for replica in answer["replicas"].values():
        assert replica["reachable"] is True
        assert replica["applied"] == job["total"]
        assert replica["digest"]
        assert replica["extent"] == extent
    programs = ("commands", "driver", "redis", "repair", "worker-0", "worker-1")
    for host in hosts:
        states = {one["name"]: one["state"] for one in answer["hosts"][host]["processes"]}
        assert states == dict.fromkeys(programs, "RUNNING")
        assert answer["repair"][host]["rounds"] > 0


def test_fab_status_leads_with_the_job_and_lists_every_process_only_on_request(cluster, kjv):
    summary = cluster.fab("status", "--job", "kjv").stdout
    assert summary.startswith("kjv: complete")
    assert "replicas converged" in summary
    assert "RUNNING" not in summary
    shown = cluster.fab("status", "--job", "kjv", "--all").stdout
    assert "background repair: " in shown
    assert shown.count("RUNNING") == 6 * len(host_names(cluster))


def test_the_publish_option_limits_the_sorted_sets_but_not_the_result(
    cluster, bible, ranking, top100
):
    assert same(count_of(top100), bible.counts)
    for host in host_names(cluster):
        assert published(cluster, host, "top100") == ranking[:PUBLISHED]


def test_fab_start_job_says_how_many_of_the_words_are_published(cluster, bible, top100):
    shown = cluster.fab("start-job", "--name", "top100", "--top", "0").stdout
    assert f"top {PUBLISHED} of {len(bible.counts):,} words" in shown


def test_fab_top_and_fab_count_find_unpublished_words(cluster, ranking, top100):
    for limit in (PUBLISHED, PUBLISHED + 1):
        answer = cluster.call("top", "--job", "top100", "--limit", str(limit))
        assert [tuple(row) for row in answer["words"]] == ranking[:limit]
    expected = dict(ranking[:: len(ranking) // 50]) | {"zebra-stripe": 0}
    answer = cluster.call("count", "--job", "top100", "--words", " ".join(expected))
    assert [tuple(row) for row in answer["words"]] == list(expected.items())


def test_tampering_with_the_published_top_words_is_detected(cluster, bible, ranking, top100):
    (last_word, last_count), (next_word, next_count) = ranking[PUBLISHED - 1 : PUBLISHED + 1]
    client, key = admin(cluster, "h2"), JobKeys("top100").counts

    # An extra word makes the sorted set invalid, even though the word's count is correct.
    client.zadd(key, {next_word: next_count})
    verdict = cluster.call("verify", "--job", "top100", code=1)
    assert verdict["differences"] == [["h2", "published", next_word, 0, next_count]]
    valid = {"merged": len(bible.counts), "published": PUBLISHED, "different": 0}
    assert verdict["replicas"]["h1"] == verdict["replicas"]["h3"] == valid

    # The driver notices a missing word, and publishes the set again.
    client.zrem(key, next_word, last_word)
    until(lambda: client.zscore(key, last_word) == last_count)
    shown = cluster.fab("verify", "--job", "top100").stdout
    assert "valid: top100 matches" in shown
    assert f"published sorted set (top {PUBLISHED} words)" in shown
