"""Refused updates and retractions. The guide has those that are done."""

from __future__ import annotations

import pytest

from tests.netns import TestCluster

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("counting")]


WRONG = {
    "no name": (("start-job", "--update"), "--name"),
    "unknown job": (("start-job", "--update", "--name", "unheard-of"), "no job 'unheard-of'"),
    "no input": (("retract",), "--input"),
    "quorum": (("start-job", "--input", "/x", "--write-quorum", "4"), "between 1 and 3"),
    "without whom": (("verify", "--without", "h9"), "h1, h2, h3"),
    "without all": (("verify", "--without", "h1,h2,h3"), "at least one"),
}


@pytest.mark.parametrize("case", WRONG)
def test_wrong_usage(cluster: TestCluster, case: str) -> None:
    words, message = WRONG[case]
    done = cluster.fab(*words, code=2)
    assert message in done.stdout + done.stderr
