"""How `fab slow` interprets a measurement. The hosts' replies are faked."""

from __future__ import annotations

import re
import time

import pytest

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.kinds.slow import slow
from faultline_common.reporting.result import Listener
from provision.agent.faults.cpu import CountCores, CpuShare, MeasureCpu
from provision.connect.hosts import Hosts
from tests.support.netns import write_inventory

MEASUREMENT = {
    "seconds": 1.0,
    "others": 0.0,
    "limit": 20.0,
    "throttled": 3,
    "escaped": "",
    "idle": 100.0,
}


@pytest.fixture
def slow_worker(tmp_path, monkeypatch):
    """A function that runs `slow` with a fake measurement and returns (output, errors)."""
    document = {"cluster": {"name": "slow", "connection": "loopback", "hosts": 1}}
    inventory = write_inventory(tmp_path / "inventory.toml", document).inventory

    def slow_worker(measurement, cpu=None, to=None, seconds=600, probe_seconds=0):
        def call(_hosts, _host, request):
            if isinstance(request, CountCores):
                return 2
            if not isinstance(request, MeasureCpu):
                return None
            time.sleep(probe_seconds)
            return CpuShare(**MEASUREMENT | measurement)

        monkeypatch.setattr(Hosts, "call", call)
        lines, listener = [], Listener()
        listener.say = lines.append
        request = FaultCall(inventory, listener, process="worker", for_=seconds)
        answer = slow(request, cpu, to, unmeasured=to is not None).answer
        return "\n".join(lines), " ".join(one["error"] for one in answer.get("errors", ()))

    return slow_worker


@pytest.mark.parametrize(
    ("measurement", "remark"),
    [
        ({"share": 19.0, "idle": 0.0}, "19% of one core under load\n"),
        ({"share": 5.0, "idle": 0.0}, "the machine is too busy"),
        ({"share": 5.0, "idle": 100.0}, "its hypervisor may be busy"),
    ],
)
def test_the_slow_command_explains_why_cpu_usage_is_far_below_the_limit(
    slow_worker, measurement, remark
):
    output, errors = slow_worker(measurement, cpu=20)
    assert remark in output
    assert not errors


@pytest.mark.parametrize(
    ("limit", "share", "idle", "suggested"),
    [
        (50, 21.0, 0.0, ["5"]),
        (50, 21.0, 100.0, ["5"]),
        (50, 48.0, 0.0, ["12"]),  # the limit is reached, but other workers may get no more
        (50, 2.0, 0.0, ["1"]),
        (50, 48.0, 100.0, []),
        (12, 11.8, 0.0, []),
        (1, 0.5, 0.0, []),
    ],
)
def test_the_slow_command_suggests_a_limit_that_shows_on_a_busy_machine(
    slow_worker, limit, share, idle, suggested
):
    output, _ = slow_worker({"limit": limit, "share": share, "idle": idle}, cpu=limit)
    assert re.findall(r"`--cpu (\d+)`", output) == suggested


def test_the_slow_command_fails_if_cpu_usage_is_far_above_the_limit(slow_worker):
    _, errors = slow_worker({"share": 90.0}, cpu=20)
    assert "20% CPU limit has no effect" in errors


def test_the_slow_command_succeeds_if_the_limit_expires_during_the_measurement(slow_worker):
    output, errors = slow_worker(
        {"share": 90.0, "limit": None}, cpu=20, seconds=0.1, probe_seconds=0.1
    )
    assert "the limit expired during the measurement" in output
    assert not errors


@pytest.mark.parametrize(("share", "current", "limit"), [(18, 18, 9), (1, 1, 1), (190, 100, 50)])
def test_a_relative_limit_is_based_on_current_usage_capped_at_one_core(
    slow_worker, share, current, limit
):
    output, _ = slow_worker({"share": share}, to="50%")
    assert f"can currently use {current}.0%" in output
    assert f"limited to {limit}% of one core" in output
