"""After a large job, the hosts compact their counts one at a time."""

import pytest

from tests.wc.support.sample_job import submit_job
from wc.crdt.compaction import BaseTooLarge
from wc.crdt.shared_compaction import SharedCompaction
from wc.driver import driver_daemon

pytestmark = pytest.mark.cluster


def test_a_host_waits_for_earlier_hosts_to_compact_but_not_forever(make_stepped, monkeypatch):
    fold = SharedCompaction.fold

    def fail_on_h1(self, least=None):
        if self.kept == "h3":
            raise BaseTooLarge
        return fold(self, least)

    monkeypatch.setattr(SharedCompaction, "fold", fail_on_h1)
    monkeypatch.setattr(driver_daemon, "TURN_BYTES", 1)
    monkeypatch.setattr(driver_daemon, "TURN_SECONDS", 8.0)
    cluster = make_stepped(compact_after_seconds=0.0)
    job = submit_job(cluster)
    job.start()
    job.wait()

    def compacted():
        return [name for name, o in cluster.statuses(job.name)[0].origins.items() if o.through]

    cluster.run(4)
    assert compacted() == []
    cluster.wait_until(lambda: compacted() == ["h2", "h3"], "the other hosts have compacted")
