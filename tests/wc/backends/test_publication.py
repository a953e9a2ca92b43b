"""How a tally gets into the sorted set: all of it, in short commands, most in descending order."""

from __future__ import annotations

import pytest

from tests.wc.support.cluster import Cluster
from wc.backends.api import Extent
from wc.backends.redis import publication
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.replica import Replica
from wc.counts import delta, kernel

pytestmark = pytest.mark.cluster

SLICE, TRIP = 3, 6
#: Counts that repeat, and words that are what Redis' protocol separates by.
WORDS = {f"{number:x}\r\n$1 é\0": number % 7 + 1 for number in range(40)}


@pytest.fixture(autouse=True)
def _small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Few words in each step of it."""
    for name, size in (("SLICE", SLICE), ("TRIP", TRIP)):
        monkeypatch.setattr(publication, name, size)


@pytest.mark.parametrize("words", [0, 1, SLICE, TRIP - 1, TRIP, TRIP + 1, 3 * TRIP, 40])
@pytest.mark.parametrize("most", [0, 1, TRIP, TRIP + 1, 100])
def test_the_set_has_the_words_asked_for(
    backend: Cluster, one: Replica, words: int, most: int
) -> None:
    # Given a tally of so many words, and an older set
    admin, keys = backend.client("h1"), JobKeys("set")
    store = one.job("set")
    counts = dict(list(WORDS.items())[:words])
    tally = kernel.new_tally()
    tally.add(delta.pack(counts))
    admin.zadd(keys.counts, {"older": 5})
    admin.config_resetstat()
    # If its most frequent words are published
    published = store.publish("h1", tally, "state", most)
    # Expect these in the set, and nothing beside it
    expected = tally.top(most)
    assert store.published_top(0) == expected
    assert admin.get(keys.published) == b"state"
    assert not store.is_publishing("h1")
    # and how many of how many these are
    assert published == store.extent() == Extent(len(expected), words, most)
    assert published.complete == (len(expected) == words)
    # and that no command had more than a slice
    commands = admin.info("commandstats").get("cmdstat_zadd", {"calls": 0})["calls"]
    assert commands == -(-len(expected) // SLICE)


def test_counts_of_some_words_and_how_much_there_is(backend: Cluster, one: Replica) -> None:
    # Given the first words of more
    store = one.job("some")
    assert (store.extent(), store.read(["h1"], ["a"]).published) == (None, {})
    tally = kernel.new_tally()
    tally.add(delta.pack({"a": 2, "b": 1, "": 3}))
    store.publish("h1", tally, "state", 3, 9)
    # Expect their counts, none of others, and how many there are in all
    extent = Extent(3, 9, 3)
    reading = store.read(["h1"], ["c", "", "a"])
    assert (reading.extent, reading.published) == (extent, {"": 3, "a": 2})
    assert store.read(["h1"], top=1).published == {"": 3}
    assert store.extent() == extent
    # If an earlier version publishes, which knows no extent; expect none
    backend.client("h1").set(JobKeys("some").published, "later")
    assert store.extent() is None
