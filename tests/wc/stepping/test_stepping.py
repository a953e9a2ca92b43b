"""Tests of the stepped cluster itself. The first is the example in docs/contributing/tests.md."""

from __future__ import annotations

import gc
import time

import pytest

from tests.support.holding import POINTS
from tests.wc.support.texts import write_files
from wc.worker.crash_points import INCREMENTS

pytestmark = pytest.mark.cluster

#: The hold points that are skipped here, because only non-atomic commits or real processes
#: reach them.
NOT_REACHED = (*INCREMENTS, "before-exit")


def test_a_split_that_is_committed_twice_is_counted_once(stepped, tmp_path):
    expected = write_files(tmp_path / "in", files=1, repeat=3)
    stepped.submit("job", f"{tmp_path}/in/*.txt")
    driver, *_ = stepped.drivers()
    slow, fast = stepped.worker("h1"), stepped.worker("h2")

    driver.turn()
    slow.count()
    stepped.clock.advance(stepped.options["lease_seconds"])
    fast.drain()
    slow.commit()

    stats = stepped.wait("job")[0].stats
    assert (stats["takeovers"], stats["duplicates"]) == (1, 1)
    assert stepped.counts("job") == [expected] * 3


def test_redis_follows_the_simulated_clock(stepped):
    client = stepped.client("h1")
    client.set("key", "value", ex=60)
    stepped.clock.advance(59.5)
    assert client.pttl("key") == 500


def test_a_finalizer_cannot_suspend_a_stepped_process(stepped):
    """Garbage from an earlier test, such as a Dask client, may be collected in any thread."""

    class SlowToClose:
        def __del__(self):
            time.sleep(0.001)

    def collect_garbage(_):
        garbage = SlowToClose()
        garbage.cycle = garbage
        del garbage
        gc.collect()

    process = stepped.call("h1", collect_garbage)
    process.run()
    assert process.returncode == 0


def test_a_partition_makes_the_hosts_on_the_other_side_unreachable(stepped, tmp_path):
    expected = write_files(tmp_path / "in", files=6, repeat=3)
    stepped.network.partition("h3")
    stepped.start()
    stepped.submit("job", f"{tmp_path}/in/*.txt")
    assert [outcome.away for outcome in stepped.wait("job")] == [["h3"], ["h3"], ["h1", "h2"]]
    assert stepped.counts("job") == [expected] * 3


def test_a_request_takes_effect_even_if_its_reply_is_lost(stepped, tmp_path):
    write_files(tmp_path / "in", files=1, repeat=3)
    stepped.submit("job", f"{tmp_path}/in/*.txt")
    stepped.driver("h1").turn()
    worker = stepped.worker("h1")
    stepped.network.lose_reply(worker, "wc_commit")
    worker.commit()
    assert stepped.client("h1").bitcount("{job}:applied:h1") == 1
    assert stepped.clock.time() > stepped.spec("job").created, "the worker did not wait"


@pytest.mark.parametrize("point", [point for point in POINTS if point not in NOT_REACHED])
def test_counts_are_exact_after_a_crash_at_any_hold_point(make_stepped, tmp_path, point):
    cluster = make_stepped(compact_after_seconds=0.0, saves_results=True)
    expected = write_files(tmp_path / "in", files=3, repeat=3)
    cluster.submit("job", f"{tmp_path}/in/*.txt")
    driver, worker = cluster.driver("h1"), cluster.worker("h1")
    if point != "after-enqueue":
        driver.turn()
        worker.commit()
        worker.resume()
        cluster.client("h2").flushall()  # so that h1 has a split to repair
    with cluster.hold("h1", point) as held:
        cluster.driver("h2")
        cluster.driver("h3")
        (victim,) = held.wait()
        victim.kill()
    restart = cluster.driver if victim is driver else cluster.worker
    restart("h1")
    cluster.wait("job")
    cluster.wait_until(lambda: cluster.is_compacted("job"), "the job is compacted")
    assert cluster.counts("job") == [expected] * 3
    assert not cluster.exceptions
