"""Deltas are fetched in few calls, none of which is large."""

import pytest

from wc.crdt.batching import batches


@pytest.mark.parametrize(
    ("delta_bytes", "batch_lengths"),
    [(0, [1, 256, 43]), (1000, [1, 256, 43]), (3 << 20, [1, 2, 2]), (9 << 20, [1, 1, 1])],
)
def test_the_length_of_a_batch_depends_on_the_size_of_earlier_deltas(delta_bytes, batch_lengths):
    delta = bytes(delta_bytes)
    seqs = range(sum(batch_lengths))
    fetched = batches(seqs, lambda wanted: [delta] * len(wanted))
    assert [len(batch) for batch in fetched] == batch_lengths
