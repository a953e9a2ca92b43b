"""The recap that follows provisioning."""

from __future__ import annotations

import pytest

from provision.report import Reporter, StepCounts


@pytest.mark.parametrize("prefix", ["", "h1: ", "h1 (root@server port 22): "])
def test_the_recap_mentions_a_failed_host_only_once(prefix: str) -> None:
    counts = StepCounts()
    counts.fail(f"{prefix}Timed out.")
    assert Reporter(["h1"], None).recap({"h1": counts}).failed.count("h1") == 1
