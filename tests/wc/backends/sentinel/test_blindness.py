"""A Sentinel whose clock steps back, with real servers and Sentinels."""

from __future__ import annotations

import platform
import time

import pytest

from cgroups import processes
from provision.agent.faults import vdso
from provision.agent.faults.clock_code import ClockStep
from tests.runner.machine import require_root, skip_deliberately
from tests.wc.support.sentinel_cluster import SERVICE, SentinelCluster
from wc.backends.sentinel.blindness import shut_down_if_blind
from wc.backends.sentinel.sentinels import Setup, states

pytestmark = pytest.mark.cluster


def test_only_a_sentinel_whose_clock_stepped_back_is_shut_down(tmp_path):
    require_root()
    if platform.machine() != "x86_64":
        skip_deliberately("clocks can only be stepped on x86-64")

    with SentinelCluster(tmp_path) as cluster:
        sentinel = processes.look(cluster.sentinels[1].info()["process_id"])
        vdso.set_step(sentinel, ClockStep(-3600, deadline=time.time() + 3600))
        for node in cluster.nodes:
            setup = Setup.read(node.folder / "servers.json")
            shut_down_if_blind(setup)

        assert states(setup.sentinels, SERVICE, setup.login()).keys() == {"h1", "h3"}
