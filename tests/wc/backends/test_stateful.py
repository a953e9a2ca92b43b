"""Thousands of random steps on three real replicas, each compared with the reference model.

CI runs the same histories every time. To search further, with new random ones:

    FAULTLINE_STATEFUL_EXAMPLES=1000 .venv/bin/python -m pytest tests/wc/backends/test_stateful.py

A failure prints the shortest history found that fails, as Python, and how to run it again.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.wc.support.cluster import Cluster
from tests.wc.support.lockstep import Lockstep, SharingLockstep
from tests.wc.support.machine import run
from tests.wc.support.raft_cluster import SortedSets

pytestmark = pytest.mark.cluster

#: Histories in CI, and steps of each at most: some 500 steps in all.
EXAMPLES, STEPS = 9, 40
#: With the other library, which has the same merge.
FEWER = 3
LONGER = os.environ.get("FAULTLINE_STATEFUL_EXAMPLES")


@pytest.mark.parametrize(
    ("kind", "most", "drivers"),
    [
        (Cluster, EXAMPLES, Lockstep),
        (SortedSets, FEWER, Lockstep),
        (Cluster, EXAMPLES, SharingLockstep),
    ],
)
def test_random_histories(
    kind: type[Cluster], most: int, drivers: type[Lockstep], tmp_path: Path
) -> None:
    # Given three replicas and a job for each history; if anything happens to them
    # Expect each to say, after every step, what the model says, and all the same in the end
    examples = int(LONGER or most)
    folder = tmp_path / "servers"
    folder.mkdir()
    with kind(folder) as servers:
        run(servers, tmp_path, examples, STEPS, anew=bool(LONGER), shrink=True, kind=drivers)
