"""`fab skew-clock` on the word count. The clock of a host's Redis shows the step."""

import os
import time

import pytest
import redis

import faultline
from provision.agent.faults.skew_clock import SkewClock
from tests.cluster.faults.commands import active_faults, run
from tests.cluster.faults.worker import records
from tests.end_to_end.support import admin
from tests.runner.machine import require_x86_64
from tests.support.netns import poll

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("faults")]


@pytest.fixture
def cluster(cluster):
    require_x86_64()
    poll(lambda: hours_ahead(cluster) == 0)
    return cluster


def hours_ahead(cluster):
    """Return how far ahead the clock of h1's Redis is, or None if it does not respond."""
    try:
        seconds, _ = admin(cluster, "h1").time()
    except (OSError, redis.RedisError):
        return None
    return round((seconds - time.time()) / 3600)


def test_the_newest_fault_sets_the_clock_and_a_restarted_program_is_skewed_again(cluster):
    (clock,) = run(cluster, "skew-clock --host h1 --back 1h --for 10m")["clocks"]
    assert clock["processes"] >= 1
    assert clock["seconds"] == pytest.approx(-3600, abs=60)
    assert hours_ahead(cluster) == -1
    assert "sees the real time" in cluster.fab("exec", "--host", "h1", "--command", "true").stderr

    run(cluster, "skew-clock --process redis --forward 2h --for 10m --unmeasured")
    assert hours_ahead(cluster) == 2
    run(cluster, "skew-clock --process redis --off")
    assert hours_ahead(cluster) == -1

    run(cluster, "kill-redis")
    poll(lambda: hours_ahead(cluster) == -1)
    assert active_faults(cluster) == [("h1", "skew-clock")]
    run(cluster, "heal --all")
    assert hours_ahead(cluster) == 0


def test_skewing_a_host_replaces_the_skews_that_it_would_hide(cluster):
    api = faultline.Cluster(cluster.path)
    api.skew_clock(host="h1", back="1h", for_=600, unmeasured=True)
    api.skew_clock(process="redis", back="3h", for_=600, unmeasured=True)
    with api.skew_clock(host="h1", forward="2h", for_=600, unmeasured=True):
        assert active_faults(cluster) == [("h1", "skew-clock")]
        assert hours_ahead(cluster) == 2
        with pytest.raises(faultline.Error, match="h1 already has a skew-clock fault"):
            api.skew_clock(host="h1", back="1h")
    assert hours_ahead(cluster) == 0


def test_the_fault_expires_and_is_logged_on_real_time(cluster):
    before = time.time()
    (started,) = run(cluster, "skew-clock --host h1 --back 1h --for 0.5 --unmeasured")["faults"]
    poll(lambda: not records(cluster))
    assert hours_ahead(cluster) == 0

    (fault,) = (fault for fault in run(cluster, "faults")["faults"] if fault["id"] == started["id"])
    assert before <= fault["began"] <= fault["ended"] <= time.time()
    assert fault["clock_step"] == -3600


def test_redis_releases_memory_without_the_thread_that_would_spin_on_a_skewed_clock(cluster):
    server = admin(cluster, "h1")
    assert server.config_get("jemalloc-bg-thread") == {"jemalloc-bg-thread": "no"}
    poll(lambda: server.info("commandstats").get("cmdstat_memory|purge", {}).get("calls"))


def test_a_host_with_another_processor_refuses(monkeypatch):
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(["Linux", "", "", "", "aarch64"]))
    with pytest.raises(OSError, match="only be skewed on x86-64, but this host is aarch64"):
        SkewClock(step_seconds=1).validate()
