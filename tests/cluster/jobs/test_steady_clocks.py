"""The controller sets the word count's clock on each host."""

import time

import pytest

from faultline.cluster.jobs.submission.steady_clocks import set_clocks
from wc.requests.clock_requests import ReadClock

pytestmark = pytest.mark.cluster


def test_hosts_with_wrong_clocks_take_the_controllers_time_and_keep_it(stepped, controller):
    stepped.clock.skew("h2", -3600)
    before = time.time()
    set_clocks(controller)
    stepped.clock.skew("h3", 3600)

    for host in controller.inventory.hosts:
        assert before <= controller.call(host, ReadClock()).now <= time.time()
