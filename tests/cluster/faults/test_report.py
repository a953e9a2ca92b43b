"""The output of the fault commands when hosts are unreachable."""

import pytest

from faultline.cluster.faults.fault_report import FaultReport
from faultline.cluster.faults.fault_results import Answer
from faultline.cluster.faults.network import reachability
from faultline_common.reporting.result import Listener


@pytest.mark.parametrize("target", ["h1", "h1 redis"])
def test_an_error_mentions_the_host_only_once(target: str) -> None:
    report = FaultReport(Listener(), Answer())
    report.fail(target, ConnectionError("h1: Timed out."))
    assert report.listener.warnings == [f"{target}: Timed out."]


def test_the_reachability_table_is_omitted_if_no_host_responds() -> None:
    assert reachability.matrix_lines({}) == []
