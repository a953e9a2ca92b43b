"""Random operations on three real replicas, compared with the reference model after every step.

CI runs the same histories every time. To try new ones:

    FAULTLINE_STATEFUL_EXAMPLES=1000 scripts/test tests/wc/backends/test_stateful.py
"""

from __future__ import annotations

import os
import secrets

import pytest

from tests.wc.support.cluster import Cluster
from tests.wc.support.histories import Histories
from tests.wc.support.lockstep import Lockstep, SharingLockstep
from tests.wc.support.machine import run
from tests.wc.support.raft_cluster import SortedSets

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    ("kind", "lockstep", "runs"),
    [
        pytest.param(Cluster, Lockstep, 9, id="local compaction"),
        pytest.param(Cluster, SharingLockstep, 9, id="shared compaction"),
        pytest.param(SortedSets, Lockstep, 3, id="Raft's function library"),
    ],
)
def test_replicas_match_the_model_in_random_histories(kind, lockstep, runs, tmp_path):
    seed = 1
    if more := os.environ.get("FAULTLINE_STATEFUL_EXAMPLES"):
        runs, seed = int(more), secrets.randbits(32)
    with kind(tmp_path) as servers:
        run(lambda: Histories(lockstep(servers, tmp_path)), runs, seed)
