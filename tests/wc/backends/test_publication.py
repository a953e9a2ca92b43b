"""Publishing a job's word counts to a sorted set, using many short commands."""

from __future__ import annotations

import pytest

from tests.wc.support.cluster import Cluster
from wc.backends.backend_types import Extent
from wc.backends.redis import publication
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.replica import Replica
from wc.counts import delta
from wc.counts.tally import new_tally

pytestmark = pytest.mark.cluster

#: The number of words in one command (SLICE) and in one round trip (TRIP).
SLICE, TRIP = 3, 6
#: Word counts with many ties. The words contain the Redis protocol's delimiters.
WORDS = {f"{number:x}\r\n$1 é\0": number % 7 + 1 for number in range(40)}


@pytest.fixture(autouse=True)
def _small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, size in (("SLICE", SLICE), ("TRIP", TRIP)):
        monkeypatch.setattr(publication, name, size)


@pytest.mark.parametrize(
    ("words", "limit"),
    [
        *((words, 0) for words in (0, 1, SLICE, TRIP - 1, TRIP, TRIP + 1, 3 * TRIP)),
        *((40, limit) for limit in (1, TRIP, TRIP + 1, 100)),
        (0, 1),
        (TRIP, TRIP),
    ],
)
def test_publishing_overwrites_the_sorted_set_with_the_most_frequent_words(
    backend: Cluster, replica: Replica, words: int, limit: int
) -> None:
    """A limit of 0 publishes every word."""
    admin, keys = backend.client("h1"), JobKeys("set")
    store = replica.job("set")
    counts = dict(list(WORDS.items())[:words])
    tally = new_tally()
    tally.add(delta.pack(counts))
    admin.zadd(keys.counts, {"older": 5})
    admin.config_resetstat()
    published = store.publish("h1", tally, "state", limit)
    expected = tally.top(limit)
    assert store.published_top(0) == expected
    assert admin.get(keys.published) == b"state"
    assert not store.is_publishing("h1")
    assert published == store.extent() == Extent(len(expected), words, limit)
    assert published.complete == (len(expected) == words)

    # No command may add more than SLICE words.
    commands = admin.info("commandstats").get("cmdstat_zadd", {"calls": 0})["calls"]
    assert commands == -(-len(expected) // SLICE)


def test_a_read_returns_the_requested_words_and_says_how_many_words_are_published(
    backend: Cluster, replica: Replica
) -> None:
    store = replica.job("some")
    assert (store.extent(), store.read(["h1"], ["a"]).published) == (None, {})
    tally = new_tally()
    tally.add(delta.pack({"a": 2, "b": 1, "": 3}))
    store.publish("h1", tally, "state", 3, 9)
    extent = Extent(3, 9, 3)
    reading = store.read(["h1"], ["c", "", "a"])
    assert (reading.extent, reading.published) == (extent, {"": 3, "a": 2})
    assert store.read(["h1"], top=1).published == {"": 3}
    assert store.extent() == extent

    # An extent that describes other counts than the published ones is ignored.
    backend.client("h1").set(JobKeys("some").published, "later")
    assert store.extent() is None
