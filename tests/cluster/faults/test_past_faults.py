"""How `fab faults` describes the end of a fault."""

import pytest

from faultline.cluster.faults.past_faults import fault_lines


@pytest.mark.parametrize(("ended", "expected"), [(17, "last seen at 17"), (10, "an unknown time")])
def test_a_vanished_fault_is_not_given_an_exact_end(ended: int, expected: str) -> None:
    fault = {"id": "pause-1", "host": "h1", "target": "worker-0", "text": "paused", "began": 10}
    vanished = {"reason": "the host restarted", "until": 60}

    (line,) = fault_lines([fault | {"ended": ended, "vanished": vanished}], clock=str)

    assert expected in line
    assert "the host restarted" in line
