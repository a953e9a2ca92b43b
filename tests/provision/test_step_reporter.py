"""The recap that follows provisioning."""

from __future__ import annotations

import pytest

from provision.step_reporter import Reporter


@pytest.mark.parametrize("prefix", ["", "h1: ", "h1 (root@server port 22): "])
def test_the_recap_mentions_a_failed_host_only_once(prefix: str) -> None:
    reporter = Reporter(["h1"], None)
    reporter.fail("h1", f"{prefix}Timed out.")
    assert reporter.recap().failed.count("h1") == 1
