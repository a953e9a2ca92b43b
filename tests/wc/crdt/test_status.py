"""Deciding from a replica's status whether its count is complete."""

import pytest
from msgspec.structs import replace

from wc.crdt.status import NO_DIGEST, ReplicaJobStatus
from wc.protocol.host_state import OriginFacts

COMPLETE = OriginFacts(
    total=10,
    revision=1,
    retracted_total=0,
    high=10,
    copied_revision=1,
    applied=10,
    retracted=0,
    retracted_unapplied=0,
    dead=0,
    through=0,
    digest=NO_DIGEST,
)


@pytest.mark.parametrize(
    ("changes", "unsettled", "is_settled"),
    [
        pytest.param({}, 0, True, id="complete"),
        pytest.param({"applied": 9}, 1, False, id="one split to go"),
        pytest.param({"applied": 7, "dead": 3}, 0, True, id="the rest failed"),
        pytest.param(
            {"applied": 6, "dead": 1, "retracted": 3, "retracted_unapplied": 3},
            0,
            True,
            id="the rest failed or were retracted",
        ),
        pytest.param({"lost": 2}, 2, False, id="lost counts"),
        pytest.param({"total": None}, 0, False, id="not sealed"),
        pytest.param({"retracted_total": 1}, 0, False, id="a retraction is missing"),
        pytest.param({"applied": 12}, 0, True, id="ahead of the seal"),
        pytest.param({"applied": 12, "lost": 1}, 0, False, id="ahead, but with lost counts"),
    ],
)
def test_an_origin_is_settled_once_every_split_is_accounted_for(changes, unsettled, is_settled):
    status = replace(COMPLETE, **changes)
    assert status.unsettled == unsettled
    assert status.settled == is_settled


def test_progress_leaves_out_retracted_splits_whether_or_not_they_were_counted():
    status = replace(COMPLETE, applied=7, retracted_total=4, retracted=4, retracted_unapplied=1)
    assert (status.live_applied, status.live_total) == (4, 6)


@pytest.mark.parametrize(
    ("changes", "is_settled", "is_final"),
    [({}, True, True), ({"revision": 2}, True, False), ({"applied": 9}, False, False)],
)
def test_a_result_is_final_only_if_all_origins_are_settled_at_one_revision(
    changes, is_settled, is_final
):
    origins = {"h1": COMPLETE, "h2": replace(COMPLETE, **changes)}
    status = ReplicaJobStatus(origins, stats={}, published="")
    assert status.settled == is_settled
    assert status.is_final == is_final
