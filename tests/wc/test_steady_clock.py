"""Batch jobs while a host's wall clock is stepped. For streams, see stream/test_streams.py."""

from __future__ import annotations

import time

import pytest

from tests.wc.support.texts import write_files
from wc import steady_clock
from wc.host import work_log

YEAR = 365 * 86400


def test_the_clock_ignores_the_wall_clock_once_it_is_set(tmp_path, monkeypatch):
    real_time = time.time()
    steady_clock.set_booted_at(tmp_path, real_time - steady_clock.since_boot())
    monkeypatch.setattr(time, "time", lambda: real_time - YEAR)
    assert steady_clock.now(tmp_path) == pytest.approx(real_time, abs=600)


def test_a_damaged_setting_is_never_used(tmp_path):
    steady_clock.set_booted_at(tmp_path, 1234.5)
    path = tmp_path / steady_clock.NAME
    intact = int.from_bytes(path.read_bytes())
    size = path.stat().st_size
    for bit in range(8 * size):
        path.write_bytes((intact ^ 1 << bit).to_bytes(size))
        assert steady_clock.booted_at(tmp_path) in (None, 1234.5)


@pytest.mark.cluster
def test_a_lease_from_before_a_step_back_still_expires(stepped, tmp_path):
    expected = write_files(tmp_path / "in", files=1, repeat=3)
    stepped.submit("job", f"{tmp_path}/in/*.txt", speculate=False)
    driver, *_ = stepped.drivers()
    stepped.clock.skew("h1", YEAR)
    driver.turn()
    doomed = stepped.worker("h1")
    doomed.claim()
    doomed.kill()
    stepped.clock.heal()

    stepped.worker("h2")
    stepped.wait("job")
    assert stepped.counts("job") == [expected] * 3


@pytest.mark.cluster
def test_a_step_forward_does_not_fail_a_split_that_is_being_counted(make_stepped, tmp_path):
    stepped = make_stepped(max_deliveries=1, lease_seconds=5)
    expected = write_files(tmp_path / "in", files=1, repeat=3)
    began = stepped.submit("job", f"{tmp_path}/in/*.txt", speculate=False).created
    driver, *_ = stepped.drivers()
    driver.turn()
    counting = stepped.worker("h1")
    counting.count()

    stepped.clock.skew("h1", YEAR)
    stepped.worker("h2")
    stepped.run(3)
    assert not stepped.statuses("job")[0].origins["h1"].dead
    counting.resume()

    outcome = stepped.wait("job")[0]
    assert stepped.counts("job") == [expected] * 3
    assert outcome.latency_max is None
    (batch,) = work_log.read(stepped.node("h1").folder / "jobs")["worker-0"]
    assert began <= batch.ended <= outcome.counted <= outcome.ended <= stepped.now()
