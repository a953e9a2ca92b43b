"""The token bucket, and how it limits the rate at which deltas are fetched."""

from __future__ import annotations

import pytest

from faultline_common.token_bucket import TokenBucket
from wc.crdt.batching import batches

#: The bucket's refill rate in bytes per second, and its capacity in bytes.
RATE, BURST = 5, 10


class Clock:
    """A fake clock. To advance it, increase ``now``."""

    now = 100.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


def test_a_new_bucket_starts_full(clock: Clock) -> None:
    bucket = TokenBucket(RATE, BURST, clock)
    assert bucket.left() == 10
    bucket.take(10)
    assert bucket.left() == 0


def test_a_bucket_refills_at_its_rate_up_to_the_burst_size(clock: Clock) -> None:
    bucket = TokenBucket(RATE, BURST, clock)
    bucket.take(10)
    clock.now += 0.1
    assert bucket.left() == 0  # half a byte is rounded down
    clock.now += 0.9
    assert bucket.left() == 5
    clock.now += 3600
    assert bucket.left() == 10


def test_an_overdrawn_bucket_stays_empty_until_its_debt_is_repaid(clock: Clock) -> None:
    bucket = TokenBucket(RATE, BURST, clock)
    bucket.take(30)
    clock.now += 4  # just enough to repay 20 bytes
    assert bucket.left() == 0
    clock.now += 1
    assert bucket.left() == 5


def test_a_closed_bucket_stays_empty(clock: Clock) -> None:
    bucket = TokenBucket(RATE, BURST, clock)
    bucket.close()
    clock.now += 3600
    assert bucket.left() == 0


@pytest.mark.parametrize(("rate", "burst"), [(0, 10), (-1, 10), (5, 0)])
def test_the_rate_and_burst_must_be_positive(clock: Clock, rate: int, burst: int) -> None:
    with pytest.raises(ValueError, match="rate must be positive"):
        TokenBucket(rate, burst, clock)


def test_batches_of_deltas_stay_within_the_budget(clock: Clock) -> None:
    bucket = TokenBucket(1, 35, clock)
    asked: list[list[int]] = []

    def fetch(seqs: list[int]) -> list[bytes]:
        asked.append(seqs)
        bucket.take(10 * len(seqs))
        return [b"0123456789"] * len(seqs)

    # The first batch measures the size of a delta, the second has as many deltas as fit in the
    # remaining 25 bytes, and the third overdraws the bucket by 5 bytes.
    assert sum(len(batch) for batch in batches(range(1, 101), fetch, bucket.left)) == 4
    assert asked == [[1], [2, 3], [4]]

    # Nothing more is fetched until the 5 overdrawn bytes have been repaid.
    clock.now += 5
    assert not list(batches(range(5, 101), fetch, bucket.left))
    clock.now += 1
    assert len(list(batches(range(5, 101), fetch, bucket.left))) == 1
