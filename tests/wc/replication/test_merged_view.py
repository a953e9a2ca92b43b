"""A view gives the same result whichever of its two threads checks a batch of deltas."""

from __future__ import annotations

import pytest

from faultline_common.background_call import BackgroundCall
from tests.wc.support.replicated_job import ORIGINS, packed, total
from wc.counts.delta import DeltaError
from wc.crdt import merged_view
from wc.crdt.merged_view import View

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("is_running", [False, True])
def test_a_batch_with_a_corrupt_delta_is_rejected_and_then_added_once_repaired(
    job, is_running: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(merged_view, "BATCH_DOTS", 1)
    monkeypatch.setattr(BackgroundCall, "is_running", lambda _: is_running)
    job.apply(range(1, 11))
    view, store, client = View(ORIGINS), job.store("h1"), job.cluster.client("h1")

    client.hset(store.keys.deltas("h1"), "5", packed(5)[:-1] + b"\xff")
    with pytest.raises(DeltaError, match="corrupt"):
        view.refresh(store)

    client.hset(store.keys.deltas("h1"), "5", packed(5))
    view.refresh(store)
    assert dict(view.tally.items()) == total(range(1, 11))


def test_a_refresh_that_runs_out_of_attempts_reports_an_incomplete_sum(job, monkeypatch):
    view, store = View(ORIGINS), job.store("h1")
    job.apply([1])
    view.refresh(store)
    job.apply([2])
    job.compact()  # the sum has to start again
    monkeypatch.setattr(merged_view, "TRIES", 1)

    view.refresh(store)
    assert view.incomplete
    view.refresh(store)
    assert (view.incomplete, dict(view.tally.items())) == (set(), total([1, 2]))
