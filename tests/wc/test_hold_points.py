"""A real process can be paused at a hold point. See test_stepping.py for a test of every point."""

from __future__ import annotations

import pytest

from tests.wc.support.texts import write_files
from wc import hold_points


@pytest.mark.cluster
def test_a_driver_waits_at_a_hold_point_until_it_is_released(make_cluster, tmp_path):
    cluster = make_cluster(nodes=1)
    expected = write_files(tmp_path / "in", files=2, repeat=3)
    with cluster.hold("h1", "before-publish") as held:
        cluster.start()
        cluster.submit("job", f"{tmp_path}/in/*.txt")
        assert held.wait() == [cluster.nodes[0].processes[0].pid]
        assert cluster.counts("job") == [{}]
    cluster.wait("job")
    assert cluster.counts("job") == [expected]


def test_a_hold_file_is_ignored_if_it_is_no_longer_locked(tmp_path, monkeypatch):
    file = hold_points.path(tmp_path / "jobs", "before-publish")
    file.parent.mkdir()
    file.touch()
    # enable() changes _prefix. Patch it first, so that it is restored after the test.
    monkeypatch.setattr(hold_points, "_prefix", "")
    hold_points.enable(tmp_path / "jobs")
    hold_points.at("before-publish")
    assert file.read_text() == ""
